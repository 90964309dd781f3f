//! ZooKeeper for tests: server startup, and a client that is independent of the product's.

use std::io::{Read, Result, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::time::Duration;

pub const JAR: &str = "/usr/share/java/zookeeper.jar";

/// The arguments of `java` for a server with this `zoo.cfg`. `PATRONI_TEST_ZOOKEEPER_CLASSPATH` names another version.
pub fn arguments(dir: &Path) -> Vec<String> {
    let main = "org.apache.zookeeper.server.quorum.QuorumPeerMain";
    let server = std::env::var("PATRONI_TEST_ZOOKEEPER_CLASSPATH").unwrap_or_else(|_| JAR.to_owned());
    // TLS needs parts of Netty that Debian's library does not name.
    let netty =
        ["codec", "resolver", "transport-native-unix-common"].map(|n| format!(":/usr/share/java/netty-{n}.jar"));
    let path = server + &netty.concat();
    // The optimising compiler costs a short-lived server more CPU time than it saves.
    let options =
        ["-Xmx128m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-Dzookeeper.forceSync=no", "-cp", &path, main];
    options.into_iter().map(str::to_owned).chain([dir.join("zoo.cfg").display().to_string()]).collect()
}

/// Writes `zoo.cfg`.
pub fn configure(dir: &Path, port: u16) {
    let lines = [
        // One-second sessions need a short tick.
        "tickTime=500".to_owned(),
        "maxSessionTimeout=1000000".to_owned(),
        format!("dataDir={}", dir.display()),
        "clientPortAddress=127.0.0.1".to_owned(),
        format!("clientPort={port}"),
        "maxClientCnxns=0".to_owned(),
        "admin.enableServer=false".to_owned(),
    ];
    std::fs::write(dir.join("zoo.cfg"), lines.join("\n")).unwrap();
}

/// A session for sequential requests.
pub struct Client(TcpStream);

impl Client {
    pub fn connect(port: u16) -> Result<Self> {
        Self::connect_to(([127, 0, 0, 1], port).into())
    }

    pub fn connect_to(server: SocketAddr) -> Result<Self> {
        let mut client = Self(TcpStream::connect_timeout(&server, Duration::from_secs(5))?);
        client.0.set_read_timeout(Some(Duration::from_secs(10)))?;
        client.send(&[&[0; 12][..], &10_000_i32.to_be_bytes(), &[0; 8], &16_i32.to_be_bytes(), &[0; 16]].concat())?;
        client.receive()?;
        Ok(client)
    }

    fn send(&mut self, message: &[u8]) -> Result<()> {
        let length = i32::try_from(message.len()).unwrap().to_be_bytes();
        self.0.write_all(&[&length[..], message].concat())
    }

    fn receive(&mut self) -> Result<Vec<u8>> {
        let mut length = [0; 4];
        self.0.read_exact(&mut length)?;
        let mut message = vec![0; u32::from_be_bytes(length) as usize];
        self.0.read_exact(&mut message)?;
        Ok(message)
    }

    /// Returns the error code and the body of the response.
    fn ask(&mut self, kind: i32, parts: &[&[u8]]) -> Result<(i32, Vec<u8>)> {
        self.send(&[&1_i32.to_be_bytes()[..], &kind.to_be_bytes(), &parts.concat()].concat())?;
        let response = self.receive()?;
        Ok((i32::from_be_bytes(response[12..16].try_into().unwrap()), response[16..].to_vec()))
    }

    fn create(&mut self, path: &str, value: &str) -> Result<i32> {
        let everybody = [&1_i32.to_be_bytes()[..], &31_i32.to_be_bytes(), &text("world"), &text("anyone")].concat();
        Ok(self.ask(1, &[&text(path), &text(value), &everybody, &[0; 4]])?.0)
    }

    pub fn put(&mut self, path: &str, value: &str) -> Result<()> {
        let any = (-1_i32).to_be_bytes();
        if self.ask(5, &[&text(path), &text(value), &any])?.0 == 0 {
            return Ok(());
        }
        for (at, _) in path.match_indices('/').skip(1) {
            self.create(&path[..at], "")?;
        }
        assert_eq!(self.create(path, value)?, 0, "{path}");
        Ok(())
    }

    pub fn get(&mut self, path: &str) -> Result<Option<String>> {
        let (error, body) = self.ask(4, &[&text(path), &[0]])?;
        Ok((error == 0).then(|| first_text(&mut &body[..])))
    }

    /// The children of a node. Empty if the node is missing.
    pub fn children(&mut self, path: &str) -> Result<Vec<String>> {
        let (error, body) = self.ask(8, &[&text(path), &[0]])?;
        let Some((count, mut rest)) = body.split_first_chunk::<4>().filter(|_| error == 0) else {
            return Ok(Vec::new());
        };
        Ok((0..u32::from_be_bytes(*count)).map(|_| first_text(&mut rest)).collect())
    }

    /// Replaces the permissions of a node.
    pub fn set_acl(&mut self, path: &str, bits: i32, scheme: &str, id: &str) -> Result<()> {
        let acl = [&1_i32.to_be_bytes()[..], &bits.to_be_bytes(), &text(scheme), &text(id)].concat();
        assert_eq!(self.ask(7, &[&text(path), &acl, &(-1_i32).to_be_bytes()])?.0, 0, "{path}");
        Ok(())
    }

    pub fn delete(&mut self, path: &str) -> Result<()> {
        assert_eq!(self.ask(2, &[&text(path), &(-1_i32).to_be_bytes()])?.0, 0, "{path}");
        Ok(())
    }
}

fn text(text: &str) -> Vec<u8> {
    [&i32::try_from(text.len()).unwrap().to_be_bytes()[..], text.as_bytes()].concat()
}

/// Consumes a leading string. Null has the length -1.
fn first_text(bytes: &mut &[u8]) -> String {
    let (length, rest) = bytes.split_first_chunk::<4>().unwrap();
    let (text, rest) = rest.split_at(usize::try_from(i32::from_be_bytes(*length)).unwrap_or(0));
    *bytes = rest;
    String::from_utf8(text.to_vec()).unwrap()
}
