//! A copy of a data directory in place of initdb, which takes ten times as long.

use crate::common::installed::pg_bin;
use crate::common::process::{as_postgres, give_to_postgres, run};
use crate::common::scratch;
use serde_json::{Value, json};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// Sets `bin_name.initdb` in a member's configuration, if its initdb would create what the template contains.
pub fn use_if_equal(dir: &Path, config: &mut Value) {
    let postgresql = &config["postgresql"];
    let is_equal = config["bootstrap"]["initdb"] == json!([{"encoding": "UTF8"}, "data-checksums"])
        && postgresql["authentication"]["superuser"] == json!({"username": "postgres", "password": "super"})
        && postgresql["bin_dir"] == json!(pg_bin())
        && postgresql["bin_name"].is_null();
    if is_equal {
        config["postgresql"]["bin_name"] = json!({"initdb": script(dir)});
    }
}

/// Only the first call in a test copies, so that two clusters of one test never have the same system identifier.
fn script(dir: &Path) -> PathBuf {
    let (file, initdb) = (dir.join("bin/initdb"), pg_bin().join("initdb"));
    if !file.exists() {
        let template = scratch::shared("template", std::slice::from_ref(&initdb), |place| create(&initdb, place));
        let text = format!(
            "#!/bin/sh\n\
             mkdir '{used}' 2>/dev/null || exec '{initdb}' \"$@\"\n\
             for data; do :; done\n\
             mkdir -p \"$data\" && cp -a '{template}/data/.' \"$data\"\n",
            used = dir.join("template-used").display(),
            initdb = initdb.display(),
            template = template.display(),
        );
        std::fs::write(&file, text).unwrap();
        std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o755)).unwrap();
    }
    file
}

fn create(initdb: &Path, place: &Path) {
    std::fs::write(place.join("password"), "super").unwrap();
    give_to_postgres(place);
    let mut command = as_postgres(initdb.to_str().unwrap());
    command.args(["--encoding=UTF8", "--data-checksums", "--username=postgres", "--pwfile=password", "--no-sync"]);
    command.arg("data").current_dir(place);
    let (code, output) = run(command);
    assert_eq!(code, 0, "{output}");
}
