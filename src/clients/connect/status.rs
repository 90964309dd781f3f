//! The health checks, the metrics and the targets for Prometheus of `patroni connect --http`.

use super::memory::Memory;
use crate::client_config::targets::target;
use crate::clients::routes::Routes;
use crate::reports::bulletin::Listed;
use crate::types::address::UrlParts;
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
    memory: watch::Receiver<Memory>,
    meters: PrometheusHandle,
) -> io::Result<dev::Server> {
    let app = move || {
        let (routes, memory, meters) = (routes.clone(), memory.clone(), meters.clone());
        App::new().default_service(web::to(move |request: HttpRequest| {
            std::future::ready(match request.path() {
                "/health" => health(&routes.borrow()),
                "/liveness" => HttpResponse::Ok().finish(),
                "/metrics" => HttpResponse::Ok().content_type("text/plain").body(meters.render()),
                "/targets" => targets(&memory.borrow()),
                _ => HttpResponse::NotFound().body("use /health, /liveness, /metrics or /targets\n"),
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

/// After an error, Prometheus keeps the targets that it has.
fn targets(memory: &Memory) -> HttpResponse {
    let Some(scope) = memory.scope.as_ref().filter(|_| !memory.roster.is_empty()) else {
        return HttpResponse::ServiceUnavailable().body("no member has responded yet\n");
    };
    let entry = |it: &Listed| {
        let url = UrlParts::of(&it.api_url)?;
        Some(target((&url.scheme, url.address), scope, &it.name, it.is_reporting))
    };
    HttpResponse::Ok().json(memory.roster.iter().filter_map(entry).collect::<Vec<_>>())
}
