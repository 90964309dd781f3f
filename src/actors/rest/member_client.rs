//! Requests to other members for the page at /ui. They run on the REST API's thread and never carry this agent's password.

use crate::actors::peers::http::options;
use crate::api::MemberRequest;
use crate::config::Settings;
use crate::net::{HttpClient, HttpOptions, HttpResponse};
use http_body_util::Full;
use parking_lot::Mutex;
use std::sync::Arc;

/// A client that is built on first use, and again when the settings have changed.
#[derive(Default)]
pub struct MemberClient(Mutex<Option<(Arc<Settings>, Arc<HttpClient>)>>);

impl MemberClient {
    pub async fn send(&self, settings: &Arc<Settings>, request: MemberRequest) -> Result<HttpResponse, String> {
        let message = hyper::Request::builder().method(request.method).uri(request.url);
        let message = request.headers.into_iter().fold(message, |message, (name, value)| message.header(name, value));
        let message = message.body(Full::from(request.body)).map_err(|error| error.to_string())?;
        self.client(settings).send_as_it_is(message, request.timeout).await.map_err(|error| error.to_string())
    }

    fn client(&self, settings: &Arc<Settings>) -> Arc<HttpClient> {
        let mut built = self.0.lock();
        built.take_if(|(used, _)| !Arc::ptr_eq(used, settings));
        let build =
            || Arc::new(HttpClient::new(HttpOptions { basic_auth: None, ..options(settings) }).keeping_connections());
        Arc::clone(&built.get_or_insert_with(|| (Arc::clone(settings), build())).1)
    }
}
