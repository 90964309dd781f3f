//! TLS contexts and the HTTP client.

mod connect;
pub mod http;
mod http_connection;
pub(crate) mod names;
pub mod pool;
mod silent;
pub mod srv;
pub mod tls;
pub mod tls_client;

pub use connect::{Failures, connect};
pub use http::{HttpClient, HttpError, HttpOptions, HttpRequest, HttpResponse};
pub use names::Names;
pub use silent::Silent;
pub use tls::{ClientCertificates, ClientTls, KeyPair, ServerTls, TlsError, Verify};
