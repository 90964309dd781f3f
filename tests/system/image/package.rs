//! The Debian package as a replacement for Debian's own, and the package that `cargo install --git` finds.

use super::engine::{Made, docker, programs, root, run};
use std::process::Command;

#[apply(system_test)]
#[needs(Git)]
fn the_repository_has_one_package_with_programs() {
    let files = Command::new("git").args(["ls-files", "*Cargo.toml"]).current_dir(root()).output().unwrap();
    let has_programs = |manifest: &&str| {
        let sources = root().join(manifest).with_file_name("src");
        let is_found = sources.join("main.rs").exists() || sources.join("bin").exists();
        is_found || std::fs::read_to_string(root().join(manifest)).unwrap().contains("[[bin]]")
    };
    let files = String::from_utf8_lossy(&files.stdout);
    let with_programs = Vec::from_iter(files.lines().filter(has_programs));
    assert_eq!(with_programs, ["Cargo.toml"], "cargo install --git would ask which one is meant");
}

/// Each command of `patronictl --help` has its line in the manual page.
#[apply(system_test)]
fn the_manual_page_has_all_commands() {
    let help = run(Command::new(env!("CARGO_BIN_EXE_patronictl")).arg("--help"));
    let page = std::fs::read_to_string(root().join("deploy/debian/man/patronictl.1")).unwrap().replace('\\', "");
    let commands = crate::common::process::commands_in(&help);
    let missing: Vec<&&str> = commands.iter().filter(|name| !page.contains(&format!("\n.B {name}\n"))).collect();
    assert!(commands.len() > 20 && missing.is_empty(), "{missing:?}");
}

#[apply(system_test)]
#[needs(Image, Docker)]
fn the_package_takes_the_place_of_debians() {
    let base = std::env::var("PATRONI_TEST_DEBIAN").expect("`make test-image` names a base image");
    let folder = crate::common::scratch::directory("package");
    run(Command::new(root().join("scripts/package")).arg(folder.join("patroni.deb")).env("PATRONI_BUILT", programs()));
    let name = format!("patroni-test-package-{}", std::process::id());
    let _made = Made { containers: vec![name.clone()], volumes: Vec::new(), images: Vec::new() };
    let script = "set -e
        export DEBIAN_FRONTEND=noninteractive
        printf '#!/bin/sh\\nexit 101\\n' >/usr/sbin/policy-rc.d && chmod +x /usr/sbin/policy-rc.d
        apt-get update -q && apt-get install -q -y --no-install-recommends patroni postgresql-common
        echo '# mine' >>/etc/patroni/dcs.yml
        apt-get install -q -y --no-install-recommends /package/patroni.deb
        grep -q mine /etc/patroni/dcs.yml
        test -e /lib/systemd/system/patroni@.service -a -e /lib/systemd/system/patroni.service
        test -x /usr/share/patroni/pg_clonecluster_patroni -a -L /usr/bin/patroni_aws
        echo \"is: $(patroni --build-version)\"; patronictl version";
    let output = docker(&[
        "run",
        "--name",
        &name,
        "-v",
        &format!("{}:/package:ro", folder.display()),
        &base,
        "sh",
        "-c",
        script,
    ]);
    std::fs::remove_dir_all(folder).unwrap();
    assert!(output.contains("is: patroni ") && output.contains("in Rust"), "{output}");
}
