//! A mock Kubernetes API server with the features that the DCS uses: resource versions, merge patches, conflicts,
//! watches with a limited event window, and requests that complete after the client has disconnected.

use actix_web::http::{Method, StatusCode};
use actix_web::web::{Bytes, Data};
use actix_web::{App, HttpRequest, HttpResponse, HttpServer, web};
use futures_util::stream;
use serde_json::{Map, Value, json};
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::convert::Infallible;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::watch;

/// The number of changes that are retained for watches.
const WINDOW: usize = 1000;
/// The same as on a real server.
const BODY_LIMIT: usize = 3 << 20;
/// Longer than clients keep an idle connection.
const IDLE_TIMEOUT: Duration = Duration::from_secs(600);
/// A server closes each watch after a while.
const WATCH_LENGTH: Duration = Duration::from_secs(20);

pub struct KubeApi {
    shared: Arc<Shared>,
    pub port: u16,
}

struct Shared {
    state: Mutex<State>,
    bell: watch::Sender<u64>,
}

#[derive(Default)]
struct State {
    version: u64,
    /// By resource ("ns/endpoints") and name.
    objects: BTreeMap<(String, String), Value>,
    log: VecDeque<Change>,
    /// Watches from before this version are too old.
    forgotten: u64,
    frozen: bool,
    /// Watches opened before this one stay open but receive no events.
    deaf: u64,
    watches: u64,
    /// Watches end as soon as they are opened.
    brief: bool,
    delay: Duration,
    /// The required bearer token. If it is empty, any token is accepted.
    token: String,
    /// Requests by method and resource, without watches.
    requests: BTreeMap<String, u64>,
    /// The next request of each of these methods and resources waits for `resume`.
    to_hold: Vec<String>,
    held: u64,
    /// Requests for this resource get 403.
    forbidden: String,
    refused: u64,
}

#[derive(Clone)]
struct Change {
    version: u64,
    resource: String,
    before: Option<Value>,
    after: Option<Value>,
}

struct Refusal(u16, &'static str, String);

impl KubeApi {
    /// Starts the server on this port. It runs until the process exits.
    pub fn start(port: u16) -> Self {
        let shared = Arc::new(Shared { state: Mutex::default(), bell: watch::Sender::new(0) });
        // The first version is not 0, which stands for "any" in a watch.
        shared.state.lock().unwrap().version = 100;
        let data = Data::from(Arc::clone(&shared));
        std::thread::spawn(move || {
            actix_web::rt::System::new().block_on(async move {
                let limit = web::PayloadConfig::new(BODY_LIMIT);
                let app =
                    move || App::new().app_data(data.clone()).app_data(limit.clone()).default_service(web::to(serve));
                // Like a real server, it keeps idle connections open. Closing one just as a request arrives would fail
                // the request.
                let server = HttpServer::new(app).keep_alive(IDLE_TIMEOUT).client_request_timeout(IDLE_TIMEOUT);
                let server = server.workers(1).disable_signals().bind(("127.0.0.1", port)).unwrap();
                server.run().await.unwrap();
            });
        });
        while std::net::TcpStream::connect(("127.0.0.1", port)).is_err() {
            std::thread::sleep(Duration::from_millis(10));
        }
        Self { shared, port }
    }

    pub fn write_kubeconfig(&self, file: &Path) {
        let text = format!(
            "{{apiVersion: v1, kind: Config, current-context: test, contexts: [{{name: test, context: {{cluster: test, \
             user: test}}}}], clusters: [{{name: test, cluster: {{server: 'http://127.0.0.1:{}'}}}}], users: [{{name: test, \
             user: {{token: secret}}}}]}}",
            self.port
        );
        std::fs::write(file, text).unwrap();
    }

    /// While frozen, the server accepts connections but does not respond. Queued requests are executed afterwards.
    pub fn freeze(&self, on: bool) {
        drop(order(&self.shared, if on { "freeze" } else { "thaw" }));
    }

    /// A pod as it is before its agent starts, unless it exists.
    pub fn make_pod(&self, cluster: &str, name: &str) {
        let labels = json!({"application": "patroni", "cluster-name": cluster});
        let metadata = json!({"name": name, "uid": name, "labels": labels});
        // Python Patroni requires `spec` and `status`.
        let pod =
            json!({"kind": "Pod", "apiVersion": "v1", "metadata": metadata, "spec": {"containers": []}, "status": {}});
        let mut state = self.shared.state.lock().unwrap();
        if !state.objects.contains_key(&("default/pods".to_owned(), name.to_owned())) {
            state.write("default/pods", name, Some(pod));
        }
    }

    /// Deletes the pod or the annotation that the last part of this key names, or with `/` all annotations.
    pub fn delete(&self, key: &str) {
        let mut state = self.shared.state.lock().unwrap();
        for ((resource, name), mut object) in state.objects.clone() {
            if key.ends_with(&format!("/members/{name}")) {
                state.write(&resource, &name, None);
            } else if let Some(annotations) = object.pointer_mut("/metadata/annotations").and_then(Value::as_object_mut)
            {
                annotations.retain(|annotation, _| key != "/" && !key.ends_with(&format!("/{annotation}")));
                state.write(&resource, &name, Some(object));
            }
        }
        self.shared.bell.send_replace(state.version);
    }

    /// The reason and message of each Event.
    pub fn events(&self) -> Vec<String> {
        let text = |event: &Value| Some(format!("{}: {}", event["reason"].as_str()?, event["message"].as_str()?));
        self.shared.state.lock().unwrap().objects.values().filter_map(text).collect()
    }

    /// The content of the objects, as the keys of another DCS.
    pub fn keys(&self) -> BTreeMap<String, String> {
        let mut keys = BTreeMap::new();
        for ((resource, name), object) in &self.shared.state.lock().unwrap().objects {
            let cluster = object.pointer("/metadata/labels/cluster-name").and_then(Value::as_str).unwrap_or_default();
            let mut add = |key: &str, value: Option<String>| {
                keys.extend(value.map(|value| (format!("/service/{cluster}/{key}"), value)));
            };
            let plain = |name: &str| joined(object, &[name]);
            match name.strip_prefix(cluster).unwrap_or_default() {
                _ if resource.ends_with("pods") => add(&format!("members/{name}"), plain("status")),
                "" => {
                    add("leader", plain("leader"));
                    add("failsafe", plain("failsafe"));
                    let status = joined(object, &["optime", "slots", "retain_slots", "confirmed"]);
                    add("status", status.filter(|status| status != "{}"));
                }
                "-config" => ["initialize", "config", "history", "timeline", "operation", "membership"]
                    .iter()
                    .for_each(|key| add(key, plain(key))),
                "-failover" => add("failover", joined(object, &["leader", "member", "site", "scheduled_at"])),
                "-sync" => add("sync", joined(object, &["leader", "quorum", "sync_standby"])),
                _ => {}
            }
        }
        keys
    }

    /// Requests by method and resource since the last call.
    pub fn requests(&self) -> BTreeMap<String, u64> {
        std::mem::take(&mut self.shared.state.lock().unwrap().requests)
    }
}

/// The value of a key that is stored in these annotations: a single one verbatim, several as a JSON object.
pub fn joined(object: &Value, annotations: &[&str]) -> Option<String> {
    let annotation = |name: &str| Some(object["metadata"]["annotations"].get(name)?.as_str()?.to_owned());
    if let [name] = annotations {
        return annotation(name);
    }
    // Positions, slots and votes are stored as JSON, and names as plain strings.
    let read = |text: String| serde_json::from_str(&text).unwrap_or(Value::String(text));
    let found = annotations.iter().filter_map(|name| Some(((*name).to_owned(), read(annotation(name)?))));
    Some(Value::Object(found.collect()).to_string())
}

/// `POST /test/freeze`, `/test/thaw`, `/test/forget`, `/test/deafen`, `/test/brief`, `/test/watches` (how many were opened), `/test/delay/MILLISECONDS`, `/test/token/TOKEN`,
/// `/test/hold/METHOD/RESOURCE`, `/test/held` (how many wait), `/test/resume`, `/test/forbid/RESOURCE`, `/test/refused` (how many), `/test/node/NAME/ZONE`.
fn order(shared: &Shared, path: &str) -> HttpResponse {
    let mut state = shared.state.lock().unwrap();
    match path.split('/').collect::<Vec<_>>()[..] {
        ["freeze"] => state.frozen = true,
        ["thaw"] => state.frozen = false,
        // Like a restart: open watches are closed and cannot resume.
        ["forget"] => {
            state.version += 1;
            state.forgotten = state.version;
            state.log.clear();
        }
        ["brief"] => state.brief = true,
        ["watches"] => return HttpResponse::Ok().json(state.watches),
        ["deafen"] => state.deaf = state.watches,
        ["hold", method, kind] => state.to_hold.push(format!("{method} {kind}")),
        ["held"] => return HttpResponse::Ok().json(state.held),
        ["resume"] => state.held = 0,
        ["forbid", kind] => kind.clone_into(&mut state.forbidden),
        ["refused"] => return HttpResponse::Ok().json(state.refused),
        ["node", name, zone] => {
            drop(state.write("/nodes", name, Some(json!({"metadata": {"labels": {"zone": zone}}}))))
        }
        ["token", token] => token.clone_into(&mut state.token),
        ["delay", time] => state.delay = Duration::from_millis(time.parse().unwrap()),
        _ => return HttpResponse::NotFound().finish(),
    }
    let version = state.version;
    drop(state);
    shared.bell.send_replace(version);
    HttpResponse::Ok().finish()
}

async fn serve(request: HttpRequest, body: Bytes, shared: Data<Shared>) -> HttpResponse {
    let path = request.path().to_owned();
    if let Some(order_path) = path.strip_prefix("/test/") {
        return order(&shared, order_path);
    }
    let query: HashMap<String, String> =
        form_urlencoded::parse(request.query_string().as_bytes()).into_owned().collect();
    let method = request.method().clone();
    let content = request.headers().get("content-type").map(|v| v.to_str().unwrap().to_owned()).unwrap_or_default();
    let shown = request.headers().get("authorization").and_then(|value| value.to_str().ok()).unwrap_or_default();
    let token = shared.state.lock().unwrap().token.clone();
    if !token.is_empty() && shown != format!("Bearer {token}") {
        return refuse(&Refusal(401, "Unauthorized", "Unauthorized".to_owned()));
    }
    let shared = shared.into_inner();
    // The request is executed even if the client has disconnected.
    let work = actix_web::rt::spawn(async move {
        let (frozen, delay) = {
            let state = shared.state.lock().unwrap();
            (state.frozen, state.delay)
        };
        tokio::time::sleep(delay).await;
        if frozen {
            let mut bell = shared.bell.subscribe();
            while shared.state.lock().unwrap().frozen {
                drop(bell.changed().await);
            }
        }
        let group = if path.contains("/endpointslices") { "/apis/discovery.k8s.io" } else { "/api" };
        let parts: Vec<&str> = path.trim_start_matches(&format!("{group}/v1/namespaces/")).split('/').collect();
        let (resource, name) = match parts[..] {
            ["", "api", "v1", "nodes", name] => ("/nodes".to_owned(), Some(name.to_owned())),
            [namespace, kind] => (format!("{namespace}/{kind}"), None),
            [namespace, kind, name] => (format!("{namespace}/{kind}"), Some(name.to_owned())),
            _ => return refuse(&Refusal(404, "NotFound", path)),
        };
        if query.contains_key("watch") {
            if let Err(refusal) = admit(&shared, &method, "watches").await {
                return refuse(&refusal);
            }
            return watch(&shared, resource, &query);
        }
        let kind = resource.split('/').next_back().unwrap_or_default().to_owned();
        *shared.state.lock().unwrap().requests.entry(format!("{method} {kind}")).or_default() += 1;
        if let Err(refusal) = admit(&shared, &method, &kind).await {
            return refuse(&refusal);
        }
        let response = respond(&shared, &method, &resource, name.as_deref(), &query, &content, &body);
        let version = shared.state.lock().unwrap().version;
        shared.bell.send_replace(version);
        response.unwrap_or_else(|refusal| refuse(&refusal))
    });
    work.await.unwrap()
}

/// Applies `forbid` and `hold`.
async fn admit(shared: &Shared, method: &Method, kind: &str) -> Result<(), Refusal> {
    let mut bell = shared.bell.subscribe();
    {
        let mut state = shared.state.lock().unwrap();
        if state.forbidden == kind {
            state.refused += 1;
            return Err(Refusal(403, "Forbidden", format!("{kind} is forbidden")));
        }
        let Some(at) = state.to_hold.iter().position(|held| *held == format!("{method} {kind}")) else { return Ok(()) };
        state.to_hold.remove(at);
        state.held += 1;
    }
    while shared.state.lock().unwrap().held > 0 {
        drop(bell.changed().await);
    }
    Ok(())
}

fn refuse(Refusal(code, reason, message): &Refusal) -> HttpResponse {
    let status = json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure", "message": message,
        "reason": reason, "code": code});
    HttpResponse::build(StatusCode::from_u16(*code).unwrap()).json(status)
}

fn matches(object: &Value, selector: &str) -> bool {
    let label = |name: &str| object.pointer("/metadata/labels").and_then(|labels| labels.get(name)?.as_str());
    selector.split(',').filter(|part| !part.is_empty()).all(|part| match part.split_once('=') {
        Some((name, value)) => label(name) == Some(value),
        None => label(part).is_some(),
    })
}

fn respond(
    shared: &Shared,
    method: &Method,
    resource: &str,
    name: Option<&str>,
    query: &HashMap<String, String>,
    content: &str,
    body: &[u8],
) -> Result<HttpResponse, Refusal> {
    let mut state = shared.state.lock().unwrap();
    let selector = query.get("labelSelector").cloned().unwrap_or_default();
    let found = |state: &State| -> Vec<(String, Value)> {
        let of_resource = state.objects.iter().filter(|((r, _), object)| r == resource && matches(object, &selector));
        of_resource.map(|((_, name), object)| (name.clone(), object.clone())).collect()
    };
    let missing = |name: &str| Refusal(404, "NotFound", format!("{resource} \"{name}\" not found"));
    match (method.as_str(), name) {
        ("GET", None) => {
            let items: Vec<Value> = found(&state).into_iter().map(|(_, object)| object).collect();
            Ok(HttpResponse::Ok().json(json!({"kind": "List", "apiVersion": "v1", "items": items,
                "metadata": {"resourceVersion": state.version.to_string()}})))
        }
        ("DELETE", None) => {
            for (name, _) in found(&state) {
                state.write(resource, &name, None);
            }
            Ok(HttpResponse::Ok().json(json!({"kind": "Status", "status": "Success"})))
        }
        ("POST", None) => {
            let mut object: Value =
                serde_json::from_slice(body).map_err(|e| Refusal(400, "BadRequest", e.to_string()))?;
            let name = object["metadata"]["name"].as_str().unwrap_or_default().to_owned();
            if state.objects.contains_key(&(resource.to_owned(), name.clone())) {
                return Err(Refusal(409, "AlreadyExists", format!("{resource} \"{name}\" already exists")));
            }
            check(&object)?;
            object["metadata"]["uid"] = json!(format!("uid-{}", state.version));
            Ok(HttpResponse::Created().json(state.write(resource, &name, Some(object))))
        }
        ("GET", Some(name)) => {
            let object = state.objects.get(&(resource.to_owned(), name.to_owned())).ok_or_else(|| missing(name))?;
            Ok(HttpResponse::Ok().json(object))
        }
        ("DELETE", Some(name)) => {
            state.objects.get(&(resource.to_owned(), name.to_owned())).ok_or_else(|| missing(name))?;
            state.write(resource, name, None);
            Ok(HttpResponse::Ok().json(json!({"kind": "Status", "status": "Success"})))
        }
        ("PATCH", Some(name)) => {
            if !content.contains("merge-patch+json") {
                return Err(Refusal(415, "UnsupportedMediaType", content.to_owned()));
            }
            let patch: Value = serde_json::from_slice(body).map_err(|e| Refusal(400, "BadRequest", e.to_string()))?;
            let present =
                state.objects.get(&(resource.to_owned(), name.to_owned())).ok_or_else(|| missing(name))?.clone();
            let expected = patch.pointer("/metadata/resourceVersion");
            if expected.is_some_and(|expected| *expected != present["metadata"]["resourceVersion"]) {
                let text =
                    format!("Operation cannot be fulfilled on {resource} \"{name}\": the object has been modified");
                return Err(Refusal(409, "Conflict", text));
            }
            let mut object = present.clone();
            merge(&mut object, &patch);
            check(&object)?;
            // A write that changes nothing creates no version and no event.
            let object = if object == present { object } else { state.write(resource, name, Some(object)) };
            Ok(HttpResponse::Ok().json(object))
        }
        _ => Err(Refusal(405, "MethodNotAllowed", method.to_string())),
    }
}

/// Annotations and labels must be strings, and addresses must not be loopback addresses.
fn check(object: &Value) -> Result<(), Refusal> {
    for part in ["annotations", "labels"] {
        let entries = object["metadata"][part].as_object().into_iter().flatten();
        if let Some((name, _)) = entries.clone().find(|(_, value)| !value.is_string()) {
            return Err(Refusal(422, "Invalid", format!("metadata.{part}.{name} is no text")));
        }
        if entries.map(|(name, value)| name.len() + value.as_str().unwrap_or_default().len()).sum::<usize>() > 262_144 {
            return Err(Refusal(422, "Invalid", format!("metadata.{part}: must have at most 262144 bytes")));
        }
    }
    let mut addresses = object["subsets"]
        .as_array()
        .into_iter()
        .flatten()
        .flat_map(|s| s["addresses"].as_array().into_iter().flatten());
    if addresses.any(|address| address["ip"].as_str().is_none_or(|ip| ip.is_empty() || ip.starts_with("127."))) {
        return Err(Refusal(422, "Invalid", "subsets[0].addresses[0].ip".to_owned()));
    }
    Ok(())
}

fn merge(target: &mut Value, patch: &Value) {
    let Value::Object(patch) = patch else {
        *target = patch.clone();
        return;
    };
    if !target.is_object() {
        *target = Value::Object(Map::new());
    }
    let target = target.as_object_mut().unwrap();
    for (key, value) in patch {
        if value.is_null() || value.as_array().is_some_and(Vec::is_empty) {
            target.shift_remove(key);
        } else {
            merge(target.entry(key.clone()).or_insert(Value::Null), value);
        }
    }
}

impl State {
    fn write(&mut self, resource: &str, name: &str, mut object: Option<Value>) -> Value {
        self.version += 1;
        let key = (resource.to_owned(), name.to_owned());
        if let Some(object) = &mut object {
            object["metadata"]["resourceVersion"] = json!(self.version.to_string());
        }
        let before = match &object {
            Some(object) => self.objects.insert(key, object.clone()),
            None => self.objects.remove(&key),
        };
        self.log.push_back(Change {
            version: self.version,
            resource: resource.to_owned(),
            before,
            after: object.clone(),
        });
        if self.log.len() > WINDOW {
            self.forgotten = self.log.pop_front().map_or(0, |change| change.version);
        }
        object.unwrap_or_default()
    }

    /// The events of a watch after version `seen`.
    fn events(&self, resource: &str, selector: &str, seen: u64) -> Vec<Value> {
        // Every change wakes every watch, so skipping delivered events must be cheap.
        let begin = self.log.partition_point(|change| change.version <= seen);
        let new = self.log.range(begin..).filter(|change| change.resource == resource);
        let event = |change: &Change| {
            let before = change.before.as_ref().filter(|object| matches(object, selector));
            let after = change.after.as_ref().filter(|object| matches(object, selector));
            let (kind, object) = match (before, after) {
                (None, None) => return None,
                (None, Some(after)) => ("ADDED", after.clone()),
                (Some(_), Some(after)) => ("MODIFIED", after.clone()),
                (Some(before), None) => {
                    let mut gone = before.clone();
                    gone["metadata"]["resourceVersion"] = json!(change.version.to_string());
                    ("DELETED", gone)
                }
            };
            Some(json!({"type": kind, "object": object}))
        };
        new.filter_map(event).collect()
    }
}

/// A stream of events that starts at a version.
fn watch(shared: &Arc<Shared>, resource: String, query: &HashMap<String, String>) -> HttpResponse {
    let selector = query.get("labelSelector").cloned().unwrap_or_default();
    let from: u64 = query.get("resourceVersion").and_then(|text| text.parse().ok()).unwrap_or(0);
    let end = Box::pin(tokio::time::sleep(WATCH_LENGTH));
    let wants_bookmarks = query.contains_key("allowWatchBookmarks");
    let number = {
        let mut state = shared.state.lock().unwrap();
        state.watches += 1;
        if state.brief {
            return HttpResponse::Ok().finish();
        }
        state.watches
    };
    let start = (Arc::clone(shared), shared.bell.subscribe(), end, from, false);
    let events = stream::unfold(start, move |(shared, mut bell, mut end, mut seen, ended)| {
        let (resource, selector) = (resource.clone(), selector.clone());
        async move {
            if ended {
                return None;
            }
            loop {
                bell.borrow_and_update();
                let (events, version, is_old, is_unresponsive) = {
                    let state = shared.state.lock().unwrap();
                    let is_unresponsive = state.frozen || number <= state.deaf;
                    (state.events(&resource, &selector, seen), state.version, seen < state.forgotten, is_unresponsive)
                };
                if !is_unresponsive && is_old {
                    let status = json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure",
                        "message": format!("too old resource version: {seen}"), "reason": "Expired", "code": 410});
                    let line = format!("{}\n", json!({"type": "ERROR", "object": status}));
                    return Some((Ok::<_, Infallible>(Bytes::from(line)), (shared, bell, end, seen, true)));
                }
                if !is_unresponsive && !events.is_empty() {
                    let lines: String = events.iter().map(|event| format!("{event}\n")).collect();
                    return Some((Ok(Bytes::from(lines)), (shared, bell, end, version, false)));
                }
                if !is_unresponsive {
                    seen = seen.max(version);
                }
                let is_over = tokio::select! { () = &mut end => true, _ = bell.changed() => false };
                if is_over && !wants_bookmarks {
                    return None;
                }
                if is_over {
                    let object =
                        json!({"kind": "Pod", "apiVersion": "v1", "metadata": {"resourceVersion": seen.to_string()}});
                    let line = format!("{}\n", json!({"type": "BOOKMARK", "object": object}));
                    return Some((Ok(Bytes::from(line)), (shared, bell, end, seen, true)));
                }
            }
        }
    });
    HttpResponse::Ok().content_type("application/json").streaming(events)
}
