//! The health checks and the metrics of `patroni connect --http`.

use crate::clients::routes::Routes;
use actix_web::{App, HttpRequest, HttpResponse, HttpServer, dev, web};
use metrics_exporter_prometheus::PrometheusHandle;
use serde_json::json;
use std::io;
use std::net::TcpListener;
use tokio::sync::watch;

/// Leaves the descriptors to the application's sessions.
const MAX_CONNECTIONS: usize = 32;

/// The server runs on its own threads while the result is polled.
pub fn server(
    socket: TcpListener,
    routes: watch::Receiver<Routes>,
    meters: PrometheusHandle,
) -> io::Result<dev::Server> {
    let app = move || {
        let (routes, meters) = (routes.clone(), meters.clone());
        App::new().default_service(web::to(move |request: HttpRequest| {
            std::future::ready(match request.path() {
                "/health" => health(&routes.borrow()),
                "/liveness" => HttpResponse::Ok().finish(),
                "/metrics" => HttpResponse::Ok().content_type("text/plain").body(meters.render()),
                _ => HttpResponse::NotFound().body("use /health, /liveness or /metrics\n"),
            })
        }))
    };
    let server = HttpServer::new(app).workers(1).max_connections(MAX_CONNECTIONS).disable_signals();
    Ok(server.listen(socket)?.run())
}

fn health(routes: &Routes) -> HttpResponse {
    let standbys: Vec<&str> = routes.replicas.iter().map(|server| server.name.as_str()).collect();
    let mut response = if routes.ready { HttpResponse::Ok() } else { HttpResponse::ServiceUnavailable() };
    response.json(json!({"primary": routes.primary().map(|server| &server.name), "standbys": standbys}))
}
