//! Finds the data directory among the clusters of Debian's `postgresql-common`. A purge of the package of a version
//! drops all clusters that are registered under that version, with their data, whichever version that has by then.

use super::configuration::conf_file;
use std::path::{Path, PathBuf};

pub(super) struct Registration {
    pub major: u32,
    /// `ROOT/VERSION/NAME`.
    directory: PathBuf,
    is_config_dir: bool,
}

pub(super) fn registration(data_dir: &Path, config_dir: &Path) -> Option<Registration> {
    let root = std::env::var_os("PG_CLUSTER_CONF_ROOT").map_or_else(|| "/etc/postgresql".into(), PathBuf::from);
    find(&root, data_dir, config_dir)
}

fn find(root: &Path, data_dir: &Path, config_dir: &Path) -> Option<Registration> {
    let list = |directory: &Path| std::fs::read_dir(directory).into_iter().flatten().flatten().map(|it| it.path());
    let is_same = |a: &Path, b: &Path| a.canonicalize().ok().is_some_and(|a| Some(a) == b.canonicalize().ok());
    list(root).flat_map(|version| list(&version)).find_map(|directory| {
        let major = directory.parent()?.file_name()?.to_str()?.parse().ok()?;
        let text = std::fs::read(directory.join("postgresql.conf")).ok()?;
        let lines = conf_file::parse(&String::from_utf8_lossy(&text));
        let named = lines.iter().rfind(|(name, _)| name.eq_ignore_ascii_case("data_directory"));
        let is_config_dir = is_same(&directory, config_dir);
        let has_our_data = is_config_dir || named.is_some_and(|(_, path)| is_same(Path::new(path), data_dir));
        has_our_data.then_some(Registration { major, directory, is_config_dir })
    })
}

impl Registration {
    /// The danger, and the commands that end it.
    pub fn warning(&self) -> String {
        let (major, directory) = (self.major, self.directory.display());
        let remedy = match self.is_config_dir {
            true => format!(
                "stop the agent, run `sudo mv -T {directory} /etc/postgresql-patroni`, set postgresql.config_dir to \
                 that, and start the agent"
            ),
            false => format!("run `sudo mv {directory}/postgresql.conf {directory}/postgresql.conf.unused`"),
        };
        format!(
            "the data directory is registered as a Debian cluster of version {major}, so purging postgresql-{major} \
             or pg_dropcluster DELETES THE DATABASE; before you remove the package, {remedy}"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_is_found_by_its_configuration_or_its_data_directory() {
        let dir = tempfile::tempdir().unwrap();
        let [root, data, other] = ["etc", "data", "other"].map(|name| dir.path().join(name));
        let main = root.join("15/main");
        [&main, &data, &other].iter().for_each(|path| std::fs::create_dir_all(path).unwrap());
        std::fs::write(main.join("postgresql.conf"), format!("data_directory = '{}/'\n", data.display())).unwrap();
        let warning = |data_dir, config_dir| find(&root, data_dir, config_dir).map(|found| found.warning());
        assert!(warning(&other, &main).unwrap().contains(&format!("sudo mv -T {} ", main.display())));
        assert!(warning(&data, &data).unwrap().contains("purging postgresql-15"));
        assert_eq!(warning(&other, &other), None);
    }
}
