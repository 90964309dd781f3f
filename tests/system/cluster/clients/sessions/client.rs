//! A client that sends single messages, and renders the responses as text.

use openssl::ssl::{Ssl, SslContext, SslMethod};
use patroni::clients::sessions::protocol::frames::{Fields, error_field, length, message};
use postgres_protocol::authentication::sasl::{ChannelBinding, ScramSha256};
use rustix::net::{AddressFamily, SocketType};
use std::io::{BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

pub const PASSWORD: &str = "secret";
pub const SYNC: &[u8] = b"S\0\0\0\x04";

pub fn query(sql: &str) -> Vec<u8> {
    message(b'Q', &[sql.as_bytes(), b"\0"])
}

pub fn parse(name: &str, sql: &str) -> Vec<u8> {
    message(b'P', &[format!("{name}\0{sql}\0\0\0").as_bytes()])
}

/// Bind and Execute.
pub fn execute(name: &str, values: &[&str]) -> Vec<u8> {
    let encoded: Vec<u8> = values.iter().flat_map(|it| [&length(it.len()), it.as_bytes()].concat()).collect();
    let bind = message(b'B', &[b"\0", name.as_bytes(), b"\0", &length(values.len()), &encoded, b"\0\0"]);
    [bind, message(b'E', &[&[0; 5]])].concat()
}

fn text(bytes: &[u8]) -> String {
    bytes.escape_ascii().to_string()
}

trait Stream: Read + Write + Send {}
impl<T: Read + Write + Send> Stream for T {}

pub struct Client {
    socket: TcpStream,
    stream: BufReader<Box<dyn Stream>>,
    key: Vec<u8>,
    pub notifications: Vec<String>,
    pub parameters: std::collections::BTreeMap<String, String>,
    /// The text of the last error.
    pub error: String,
}

impl Client {
    /// Connects from 127.0.0.`host`, without logging in.
    pub fn open(host: u8, port: u16) -> Self {
        let flags = rustix::net::SocketFlags::CLOEXEC;
        let socket = rustix::net::socket_with(AddressFamily::INET, SocketType::STREAM, flags, None).unwrap();
        rustix::net::bind(&socket, &SocketAddr::from(([127, 0, 0, host], 0))).unwrap();
        rustix::net::connect(&socket, &SocketAddr::from(([127, 0, 0, 1], port))).unwrap();
        let stream = TcpStream::from(socket);
        stream.set_read_timeout(Some(Duration::from_secs(90))).unwrap();
        stream.set_nodelay(true).unwrap();
        let (key, notifications, parameters, error) = Default::default();
        Self {
            socket: stream.try_clone().unwrap(),
            stream: BufReader::new(Box::new(stream)),
            key,
            notifications,
            parameters,
            error,
        }
    }

    pub fn new(port: u16, user: &str, database: &str) -> Self {
        let mut client = Self::open(1, port);
        assert_eq!(client.log_in(user, database, PASSWORD), "", "{}", client.error);
        client
    }

    /// Returns the SQLSTATE of a refusal, otherwise nothing.
    pub fn log_in(&mut self, user: &str, database: &str, password: &str) -> String {
        self.send(&message(0, &[format!("\0\x03\0\0user\0{user}\0database\0{database}\0\0").as_bytes()])[1..]);
        let mut scram = ScramSha256::new(password.as_bytes(), ChannelBinding::unsupported());
        loop {
            let (tag, body) = self.receive().expect("the connection has ended");
            match (tag, body[3]) {
                // The server checks the role and the database after AuthenticationOk.
                (b'R', 0) => return self.responses().replace(" end", ""),
                (b'R', 10) => {
                    self.send(&message(b'p', &[b"SCRAM-SHA-256\0", &length(scram.message().len()), scram.message()]));
                }
                (b'R', 11) => {
                    scram.update(&body[4..]).unwrap();
                    self.send(&message(b'p', &[scram.message()]));
                }
                (b'R', 12) => scram.finish(&body[4..]).unwrap(),
                (b'E', _) => return text(error_field(&body, b'C')),
                other => panic!("{other:?}"),
            }
        }
    }

    pub fn with_tls(mut self) -> Self {
        self.send(b"\0\0\0\x08\x04\xd2\x16\x2f");
        assert_eq!(self.stream.by_ref().bytes().next().unwrap().unwrap(), b'S');
        let tls = Ssl::new(&SslContext::builder(SslMethod::tls_client()).unwrap().build()).unwrap();
        self.stream = BufReader::new(Box::new(tls.connect(self.socket.try_clone().unwrap()).unwrap()));
        self
    }

    pub fn address(&self) -> SocketAddr {
        self.socket.local_addr().unwrap()
    }

    /// A closed connection shows in the responses.
    pub fn send(&mut self, bytes: &[u8]) {
        drop(self.stream.get_mut().write_all(bytes));
    }

    pub fn receive(&mut self) -> Option<(u8, Vec<u8>)> {
        let mut header = [0; 5];
        let has_ended =
            |error: &std::io::Error| assert_ne!(error.kind(), std::io::ErrorKind::WouldBlock, "no response");
        self.stream.read_exact(&mut header).inspect_err(has_ended).ok()?;
        let [tag, size @ ..] = header;
        let mut body = vec![0; u32::from_be_bytes(size) as usize - 4];
        self.stream.read_exact(&mut body).unwrap();
        if tag == b'E' {
            self.error = text(error_field(&body, b'M'));
        }
        Some((tag, body))
    }

    /// The values and SQLSTATEs up to ReadyForQuery, or up to the `end` of the connection.
    pub fn responses(&mut self) -> String {
        let mut words = Vec::new();
        while let Some((tag, body)) = self.receive() {
            let mut fields = Fields(&body);
            match tag {
                b'Z' => return words.join(" "),
                b'D' => {
                    words
                        .extend((0..fields.count().unwrap()).map(|_| text(fields.value().unwrap().unwrap_or(b"null"))));
                }
                b'E' => words.push(text(error_field(&body, b'C'))),
                b'A' => self.notifications.push(text(&body[4..])),
                b'S' => drop(self.parameters.insert(text(fields.string().unwrap()), text(fields.string().unwrap()))),
                b'K' => self.key = body,
                _ => {}
            }
        }
        words.push("end".to_owned());
        words.join(" ")
    }

    /// Runs SQL, or in the extended protocol `parse|NAME|SQL` or `execute|NAME|VALUE|...`.
    pub fn run(&mut self, command: &str) -> String {
        self.send(&match command.split('|').collect::<Vec<_>>().as_slice() {
            ["parse", name, sql] => [&parse(name, sql), SYNC].concat(),
            ["execute", name, values @ ..] => [&execute(name, values), SYNC].concat(),
            _ => query(command),
        });
        self.responses()
    }

    #[track_caller]
    pub fn must(&mut self, command: &str) -> String {
        self.error.clear();
        let result = self.run(command);
        assert!(self.error.is_empty() && result != "end", "{command}: {result} {}", self.error);
        result
    }

    pub fn cancel(&self) {
        let mut other = Self::open(1, self.socket.peer_addr().unwrap().port());
        other.send(&message(0, &[&80_877_102_u32.to_be_bytes(), &self.key])[1..]);
        assert_eq!(other.responses(), "end");
    }

    #[track_caller]
    pub fn assert_closed(&mut self) {
        assert_eq!(self.run("SELECT 'open'"), "57P01 end");
    }
}
