//! A cluster with two major versions installed.

use crate::cluster::harness::{Cluster, Node, NodeOptions, as_postgres};
use crate::common::installed;
use crate::common::process::{self, give_to_postgres};
use serde_json::{Value, json};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

const SCHEMA: &str = "CREATE EXTENSION amcheck; \
    CREATE TABLE plain (id int PRIMARY KEY, long text); \
    INSERT INTO plain SELECT n, CASE WHEN n % 500 = 0 THEN (SELECT string_agg(md5(m::text), '') FROM generate_series(1, 500) m) END \
        FROM generate_series(1, 5000) n; \
    CREATE TABLE elsewhere (id int PRIMARY KEY) TABLESPACE spare; INSERT INTO elsewhere SELECT generate_series(1, 1000); \
    CREATE UNLOGGED TABLE scratch (id int PRIMARY KEY); INSERT INTO scratch VALUES (1); \
    CREATE TABLE acknowledged (id int PRIMARY KEY); \
    SELECT lo_from_bytea(4711, repeat('ab', 50000)::bytea)";
const DIGEST: &str = "SELECT (SELECT md5(string_agg(id || coalesce(long, ''), '' ORDER BY id)) FROM plain), \
    (SELECT sum(id) FROM elsewhere), md5(lo_get(4711))";

pub struct Versions {
    pub from: String,
    pub to: String,
    /// The rows that [`Versions::fill`] wrote.
    digest: String,
}

impl Versions {
    /// Links the binaries into the cluster's directory, in a layout like Debian's. Tests can replace single links.
    pub fn install(test: &str) -> (Cluster, Self) {
        let (from, to) = installed::upgrade_versions().expect("this test lacks #[needs(TwoMajors)]");
        let cluster = Cluster::new(test);
        let major = |bin: &Path| installed::major_of(bin).to_string();
        let versions = Self { from: major(&from), to: major(&to), digest: String::new() };
        for (real, major) in [(from, &versions.from), (to, &versions.to)] {
            std::fs::create_dir_all(Self::bin(&cluster, major)).unwrap();
            for program in std::fs::read_dir(real).unwrap().flatten() {
                std::os::unix::fs::symlink(program.path(), Self::bin(&cluster, major).join(program.file_name()))
                    .unwrap();
            }
        }
        (cluster, versions)
    }

    pub fn bin(cluster: &Cluster, major: &str) -> PathBuf {
        cluster.dir.join(format!("postgresql/{major}/bin"))
    }

    /// Replaces a binary of the new version with a script. `$real` is the binary.
    pub fn wrap(&self, cluster: &Cluster, program: &str, script: &str) {
        let link = Self::bin(cluster, &self.to).join(program);
        let real = std::fs::read_link(&link).unwrap();
        std::fs::remove_file(&link).unwrap();
        std::fs::write(&link, format!("#!/bin/sh\nreal={}\n{script}\n", real.display())).unwrap();
        std::fs::set_permissions(&link, std::fs::Permissions::from_mode(0o755)).unwrap();
    }

    /// The options of a member with the old version.
    pub fn member(&self, cluster: &Cluster, number: usize) -> NodeOptions {
        // The benchmark measures a release build.
        let program = std::env::var_os("PATRONI_TEST_UPGRADE_AGENT").map(PathBuf::from);
        NodeOptions { program, ..NodeOptions::new(number) }
            .with(json!({"postgresql": {"bin_dir": Self::bin(cluster, &self.from)}}))
    }

    pub fn tablespace(cluster: &Cluster, number: usize) -> PathBuf {
        cluster.dir.join(format!("spare-{number}"))
    }

    /// Starts members on the old version, with data of all kinds.
    pub fn fill(&mut self, cluster: &mut Cluster, count: usize, config: impl Fn(&Cluster, usize) -> Value) {
        for number in 0..count {
            let own = Self::tablespace(cluster, number);
            std::fs::create_dir_all(&own).unwrap();
            give_to_postgres(&own);
            // All members share one host, so a copy from any other needs a mapping.
            let others = (0..count).filter(|other| *other != number).map(|other| Self::tablespace(cluster, other));
            let mut options: Vec<Value> = others
                .map(|other| json!({"tablespace-mapping": format!("{}={}", other.display(), own.display())}))
                .collect();
            options.push(json!({"checkpoint": "fast"}));
            let mut config = config(cluster, number);
            options.extend(config["postgresql"]["basebackup"].as_array().into_iter().flatten().cloned());
            config["postgresql"]["basebackup"] = options.into();
            cluster.add(self.member(cluster, number).with(config));
            if number == 0 {
                let primary = &cluster.nodes[cluster.wait_leader(60)];
                primary.sql(&format!("CREATE TABLESPACE spare LOCATION '{}'", own.display())).unwrap();
                primary.sql(SCHEMA).unwrap();
                self.digest = primary.sql(DIGEST).unwrap();
            }
        }
        super::wait_in_service(cluster);
    }

    /// Waits until the member runs this version, and checks its rows.
    #[track_caller]
    pub fn check(&self, cluster: &Cluster, node: &Node, major: &str) {
        let runs = || node.sql("SELECT current_setting('server_version_num')::int / 10000").as_deref() == Ok(major);
        cluster.wait(&format!("{} to run {major}", node.name), 90, runs);
        assert_eq!(node.sql(DIGEST).as_ref(), Ok(&self.digest), "{}", node.name);
    }

    /// Checks that all members are in service on this version, and that no file of the other is left.
    #[track_caller]
    pub fn check_healthy(&self, cluster: &Cluster, major: &str) {
        super::wait_in_service(cluster);
        for (number, node) in cluster.nodes.iter().enumerate() {
            self.check(cluster, node, major);
            let names = |directory: PathBuf| {
                std::fs::read_dir(directory).unwrap().map(|it| it.unwrap().file_name().into_string().unwrap())
            };
            let left = names(node.data_dir.clone())
                .chain(names(node.data_dir.join("pg_wal")))
                .filter(|name| name.contains("upgrade"));
            let other =
                names(Self::tablespace(cluster, number)).filter(|name| !name.starts_with(&format!("PG_{major}_")));
            assert_eq!(left.chain(other).collect::<Vec<_>>(), [""; 0], "{}", node.name);
        }
        assert_eq!(cluster.writable().len(), 1);
    }

    /// Verifies all tables and indexes of a member on the new version.
    #[track_caller]
    pub fn amcheck(&self, cluster: &Cluster, node: &Node) {
        let mut command = as_postgres(Self::bin(cluster, &self.to).join("pg_amcheck").to_str().unwrap());
        // A standby cannot take the locks of `--parent-check`, and has no unlogged data.
        command.arg(if node.is_writable() { "--parent-check" } else { "--exclude-index=scratch_pkey" });
        command.args(["--heapallindexed", "-U", "postgres", "-p", &node.pg_port.to_string(), "-h"]);
        command.arg(&cluster.dir).arg("postgres").current_dir("/");
        assert_eq!(process::run(command), (0, String::new()));
    }
}
