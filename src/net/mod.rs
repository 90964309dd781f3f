//! TLS contexts and the HTTP client.

mod connect;
pub mod http;
mod http_proxy;
mod idle;
pub mod member_http;
pub mod names;
pub mod pool;
pub mod srv;
pub mod tls;
pub mod tls_client;

pub use connect::full_text;
pub use connect::{Attempted, Failures, Reach, connect};
pub use http::{HttpClient, HttpError, HttpOptions, HttpRequest, HttpResponse};
pub use http_proxy::HttpProxy;
pub use idle::IdleConnections;
pub use names::Names;
pub use tls::{ClientCertificates, ClientTls, KeyPair, ServerTls, TlsError, Verify};
