//! The pg_hba rules that each server's agent has last reported.

use crate::clients::routes::Server;
use crate::config::hba::LoadedRules;
use crate::net::{HttpClient, HttpOptions};
use crate::types::Mono;
use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;
use tokio::sync::Mutex;

#[derive(Default)]
pub struct Known {
    /// The last response, and when it arrived.
    pub rules: LoadedRules,
    pub received_at: Mono,
    /// When the last request was sent.
    pub asked_at: Option<Mono>,
    pub is_failing: bool,
}

#[derive(Default)]
pub struct Source {
    pub known: RefCell<Known>,
    /// Clients that arrive during a request share the next one.
    pub requesting: Mutex<()>,
}

#[derive(Default)]
pub struct RuleCache {
    sources: RefCell<HashMap<String, Rc<Source>>>,
    http: RefCell<Option<(HttpOptions, Rc<HttpClient>)>>,
}

impl RuleCache {
    pub fn source(&self, server: &Server) -> Rc<Source> {
        Rc::clone(self.sources.borrow_mut().entry(server.name.clone()).or_default())
    }

    pub fn http(&self, options: &HttpOptions) -> Rc<HttpClient> {
        let mut http = self.http.borrow_mut();
        http.take_if(|(former, _)| former != options);
        let build = || Rc::new(HttpClient::new(options.clone()).keeping_connections());
        Rc::clone(&http.get_or_insert_with(|| (options.clone(), build())).1)
    }
}
