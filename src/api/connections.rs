//! Accepts the REST server's connections, performs the TLS handshake, and serves them with one HTTP service that exists
//! while any connection is open.

use super::call::Target;
use super::routes::{self, App};
use super::stream::{Slot, Socket, Stream};
use super::tls::{Secured, Tls};
use super::watch::Watchers;
use crate::config::settings::RestApi;
use crate::net::IdleConnections;
use crate::types::Mono;
use actix_http::error::DispatchError;
use actix_http::{ConnectionType, HttpService};
use actix_service::{IntoServiceFactory, Service, ServiceFactory, map_config};
use actix_web::body::BodyStream;
use actix_web::dev::{AppConfig, Extensions};
use actix_web::http::Method;
use actix_web::{HttpRequest, HttpResponse, web};
use futures_util::future::LocalBoxFuture;
use openssl::ssl::{Ssl, SslAcceptor};
use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, Semaphore, watch};

/// How long an idle connection is kept open.
const KEEP_ALIVE: Duration = Duration::from_secs(15);
/// Maximum wait for a client to close its side.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Further connections evict those that have sent nothing, or wait in the backlog.
const MAX_CONNECTIONS: usize = 512;
/// With fewer free slots, keep-alive is disabled, so that idle clients cannot lock others out.
const SPARE_CONNECTIONS: usize = 128;
/// Pause after running out of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// The least time between two warnings of malformed requests, so that a client cannot fill the log.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

type Served = LocalBoxFuture<'static, Result<(), DispatchError>>;
type Serve = dyn Fn(Stream, SocketAddr) -> Served;

/// Counts the requests in progress.
#[derive(Default)]
struct Busy {
    count: Cell<usize>,
    idle: Notify,
}

struct Request(Rc<Busy>);

impl Busy {
    fn begin(self: &Rc<Self>) -> Request {
        self.count.set(self.count.get() + 1);
        Request(Rc::clone(self))
    }
}

impl Drop for Request {
    fn drop(&mut self) {
        self.0.count.set(self.0.count.get().saturating_sub(1));
        if self.0.count.get() == 0 {
            self.0.idle.notify_waiters();
        }
    }
}

/// Serves connections. Must be used within a `LocalSet`.
pub(super) struct Connections {
    app: web::Data<App>,
    tls: watch::Receiver<Tls>,
    busy: Rc<Busy>,
    capacity: Arc<Semaphore>,
    watchers: Rc<Watchers>,
    idle: IdleConnections,
    /// Notified when all connections but those of watchers are to end.
    closing: Notify,
    /// An HTTP service runs a timer twice a second, so it is dropped when no connection is open.
    service: RefCell<Weak<Serve>>,
    /// The `restapi.request_timeout` that it was built with.
    service_timeout: Cell<Duration>,
    warned_at: Cell<Option<Mono>>,
}

impl Connections {
    pub(super) fn new(app: App, tls: watch::Receiver<Tls>) -> Rc<Self> {
        Rc::new(Self {
            watchers: Rc::new(Watchers::new(Arc::clone(&app.gateway))),
            app: web::Data::new(app),
            tls,
            busy: Rc::default(),
            capacity: Arc::new(Semaphore::new(MAX_CONNECTIONS)),
            idle: IdleConnections::default(),
            closing: Notify::new(),
            service_timeout: Cell::default(),
            service: RefCell::new(Weak::<fn(Stream, SocketAddr) -> Served>::new()),
            warned_at: Cell::default(),
        })
    }

    /// Accepts connections forever.
    pub(super) async fn accept(self: Rc<Self>, listener: TcpListener) {
        let mut failing = false;
        loop {
            match listener.accept().await {
                Ok((tcp, address)) => {
                    failing = false;
                    let Ok(capacity) = self.idle.evict_until(Arc::clone(&self.capacity).acquire_owned()).await else {
                        return;
                    };
                    tokio::task::spawn_local(Rc::clone(&self).attend(tcp, address, Rc::new(capacity.into())));
                }
                Err(error) => {
                    if !failing {
                        tracing::error!("REST API cannot accept a connection: {error}");
                    }
                    failing = true;
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    /// Completes when no request is in progress.
    pub(super) async fn idle(&self) {
        let idle = self.busy.idle.notified();
        if self.busy.count.get() > 0 {
            idle.await;
        }
    }

    /// Ends all connections but those of watchers, and completes when those have ended too. An agent stops its REST API
    /// before its server, and the watchers must hear of that stop.
    pub(super) fn close(&self) -> impl Future<Output = ()> {
        self.closing.notify_waiters();
        self.watchers.gone()
    }

    async fn attend(self: Rc<Self>, tcp: TcpStream, address: SocketAddr, slot: Slot) {
        let closed = async {
            self.closing.notified().await;
            if !Arc::ptr_eq(slot.borrow().semaphore(), &self.capacity) {
                std::future::pending::<()>().await;
            }
        };
        tokio::select! {
            biased;
            () = closed => {}
            () = self.converse(tcp, address, Rc::clone(&slot)) => {}
        }
    }

    async fn converse(&self, tcp: TcpStream, address: SocketAddr, slot: Slot) {
        let RestApi { handshake_timeout, request_timeout, .. } = self.app.gateway.snapshot().settings.restapi;
        let first_timeout = if self.tls.borrow().acceptor.is_some() { handshake_timeout } else { request_timeout };
        // `readable` would not work: tokio assumes that a new connection is readable.
        let mut byte = [0];
        let first_bytes = tokio::time::timeout(first_timeout, tcp.peek(&mut byte));
        let Some(Ok(Ok(1..))) = self.idle.unless_evicted(first_bytes).await else { return };
        let Tls { acceptor, generation } = self.tls.borrow().clone();
        let socket = match acceptor {
            None => Socket::Plain(tcp),
            Some(tls) => match tokio::time::timeout(handshake_timeout, secure(&tls, tcp)).await {
                Ok(Ok(socket)) => socket,
                Ok(Err(error)) => return tracing::debug!("REST API: {address}: no TLS connection: {error}"),
                Err(_) => return tracing::debug!("REST API: {address}: no TLS connection: timed out"),
            },
        };
        if let Some(serve) = self.service(request_timeout).await
            && let Err(error) = serve(Stream::new(socket, generation, slot), address).await
        {
            self.log_failure(address, &error);
        }
    }

    fn log_failure(&self, address: SocketAddr, error: &DispatchError) {
        let now = self.app.gateway.clock().mono();
        let may_warn = self.warned_at.get().is_none_or(|at| now.since(at) >= WARNING_INTERVAL);
        match error {
            DispatchError::Parse(reason) if may_warn => {
                self.warned_at.set(Some(now));
                tracing::warn!(
                    "REST API rejected a malformed request from {}: {reason}. If that is a load balancer, correct its \
                     health check. This is logged at most once a minute",
                    address.ip()
                );
            }
            _ => tracing::debug!("REST API: {address}: {error}"),
        }
    }

    fn keeping(&self) -> Keeping {
        let (busy, watchers) = (Rc::clone(&self.busy), Rc::clone(&self.watchers));
        Keeping { busy, tls: self.tls.clone(), capacity: Arc::clone(&self.capacity), watchers }
    }

    async fn service(&self, timeout: Duration) -> Option<Rc<Serve>> {
        if self.service_timeout.replace(timeout) == timeout
            && let Some(service) = self.service.borrow().upgrade()
        {
            return Some(service);
        }
        let service = service(self.app.clone(), self.keeping(), timeout).await?;
        *self.service.borrow_mut() = Rc::downgrade(&service);
        Some(service)
    }
}

async fn secure(tls: &SslAcceptor, tcp: TcpStream) -> Result<Socket, Box<dyn std::error::Error>> {
    let mut stream = tokio_openssl::SslStream::new(Ssl::new(tls.context())?, tcp)?;
    std::pin::Pin::new(&mut stream).accept().await?;
    Ok(Socket::Tls(Box::new(stream)))
}

/// The inputs of the keep-alive decision.
#[derive(Clone)]
struct Keeping {
    busy: Rc<Busy>,
    tls: watch::Receiver<Tls>,
    capacity: Arc<Semaphore>,
    watchers: Rc<Watchers>,
}

impl Keeping {
    /// The stream of bulletins, if the request asks for it. Its connection then gives up its ordinary slot.
    fn watch(&self, request: &HttpRequest, app: &App) -> Option<HttpResponse> {
        let is_possible = request.method() == Method::GET && request.query_string().contains("watch");
        let target = is_possible.then(|| Target::new(request.path(), request.query_string()))?;
        *request.conn_data::<Slot>()?.borrow_mut() = self.watchers.admit(&target)?;
        let (tls, generation) = (self.tls.clone(), request.conn_data::<Secured>()?.generation);
        let lines = self.watchers.lines(&target, move || tls.borrow().generation == generation);
        let mut response = routes::stream_head(app).set_body(BodyStream::new(lines)).map_into_boxed_body();
        response.head_mut().set_connection_type(ConnectionType::Close);
        Some(response)
    }

    /// A connection is closed if slots are scarce or its TLS settings have been replaced.
    fn may_stay(&self, request: &HttpRequest) -> bool {
        let secured = request.conn_data::<Secured>();
        let current = secured.is_none_or(|s| s.generation == self.tls.borrow().generation);
        current && self.capacity.available_permits() >= SPARE_CONNECTIONS
    }
}

async fn service(app: web::Data<App>, keeping: Keeping, timeout: Duration) -> Option<Rc<Serve>> {
    let handler = move |request: HttpRequest, payload: web::Payload, app: web::Data<App>| {
        let keeping = keeping.clone();
        let request_under_way = keeping.busy.begin();
        async move {
            if let Some(stream) = keeping.watch(&request, &app) {
                return stream;
            }
            let mut response = routes::serve(&request, payload, app).await;
            if !keeping.may_stay(&request) {
                response.head_mut().set_connection_type(ConnectionType::Close);
            }
            drop(request_under_way);
            response
        }
    };
    let app = actix_web::App::new().app_data(app).default_service(web::to(handler)).into_factory();
    let http = HttpService::build()
        .keep_alive(KEEP_ALIVE)
        .client_request_timeout(timeout)
        .client_disconnect_timeout(CLOSE_TIMEOUT)
        .on_connect_ext(|stream: &Stream, extensions: &mut Extensions| {
            extensions.insert(stream.secured());
            extensions.insert(stream.slot());
        })
        .h1(map_config(app, |()| AppConfig::default()));
    // The factory has logged any error.
    let http = Rc::new(http.new_service(()).await.ok()?);
    Some(Rc::new(move |stream, address| {
        let http = Rc::clone(&http);
        Box::pin(async move { call(&*http, (stream, Some(address))).await })
    }))
}

async fn call<S: Service<R>, R>(service: &S, request: R) -> Result<S::Response, S::Error> {
    std::future::poll_fn(|cx| service.poll_ready(cx)).await?;
    service.call(request).await
}
