//! Replaces `crate::dcs` in the unit tests of the crates below it, which load configurations but connect to no DCS.

use crate::config::StoreKind;

pub const STORES: &[StoreKind] =
    &[StoreKind { section: "etcd3", check: |_| () }, StoreKind { section: "raft", check: |_| () }];
