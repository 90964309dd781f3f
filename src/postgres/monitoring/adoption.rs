//! The part of a checkup about what an adopted server had before. It reads files, so it may block.

use crate::config::{Settings, hba};
use crate::net::tls::certificates_in;
use crate::postgres::configuration::{conf_file, parameters};
use crate::postgres::data_dir::volumes;
use crate::postgres::debian;
use crate::reports::host::AdoptionCheckup;
use std::path::PathBuf;

pub(super) fn look(settings: &Settings) -> AdoptionCheckup {
    if settings.membership.dir.is_none() {
        return AdoptionCheckup::default();
    }
    let (postgresql, shown) = (&settings.postgresql, |path: PathBuf| path.display().to_string());
    let (data_dir, config_dir) = (&postgresql.data_dir, &postgresql.config_dir);
    let file = |name| parameters::get(&postgresql.parameters, name).map(|path| data_dir.join(path));
    let tls_files = ["ssl_cert_file", "ssl_key_file", "ssl_ca_file"].into_iter().filter_map(file);
    let has_waldir = postgresql.basebackup.iter().any(|(name, _)| name == "waldir");
    let former_client_ca = || {
        let rules = postgresql.pg_hba.as_ref()?.join("\n");
        let base = config_dir.join(format!("{}.base.conf", postgresql.config_base_name));
        let former = conf_file::read(&[base], config_dir).shift_remove("ssl_ca_file").filter(|it| !it.is_empty())?;
        let former = data_dir.join(former);
        (hba::checks_certificates(&rules) && certificates_in(&former)? != certificates_in(&file("ssl_ca_file")?)?)
            .then_some(former)
    };
    AdoptionCheckup {
        lost_variables: debian::variables(config_dir).into_iter().filter(|it| std::env::var_os(it).is_none()).collect(),
        replaced_tls_files: tls_files.filter(|file| volumes::is_replaced(data_dir, file)).map(shown).collect(),
        unkept_wal_directory: volumes::linked_wal(data_dir)
            .filter(|it| !has_waldir && !volumes::can_be_emptied(it))
            .map(shown),
        former_client_ca: former_client_ca().map(shown),
    }
}

#[cfg(test)]
#[path = "adoption_tests.rs"]
mod tests;
