//! An in-memory API server for tests. It has objects, resource versions and preconditions, but no kubelet or
//! controllers.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::{Arc, Mutex};

use http::{Method, Request, Response};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full, StreamBody};
use hyper::body::{Bytes, Frame};
use kube::client::Body;
use serde_json::{Value, json};

type Answer = Response<UnsyncBoxBody<Bytes, Infallible>>;
/// Returns why a new object is forbidden. The second argument says whether the request is a dry run.
type Policy = Box<dyn Fn(&Value, bool) -> Option<String> + Send>;

#[derive(Default)]
pub struct Server {
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// By collection, namespace and name.
    objects: BTreeMap<(String, String, String), Value>,
    version: u64,
    requests: usize,
    writes: usize,
    /// Writes fail with a connection error once this many have been made.
    lives_for: Option<usize>,
    /// The number of upcoming requests that get no response.
    ignored: usize,
    /// Whether the namespace is terminating, and rejects new objects.
    leaving: bool,
    /// The collection whose quota is exhausted.
    full: Option<&'static str>,
    /// The collection whose writes need a webhook that is down.
    behind_webhook: Option<&'static str>,
    /// The name of an object that cannot be read.
    unavailable: Option<&'static str>,
    /// The status with which evictions are refused.
    eviction_refusal: Option<(u16, &'static str)>,
    policy: Option<Policy>,
}

/// The parts of `/apis/GROUP/VERSION/namespaces/NAMESPACE/PLURAL/NAME/SUB`.
struct ResourcePath {
    collection: String,
    namespace: Option<String>,
    name: Option<String>,
}

impl ResourcePath {
    fn of(path: &str) -> Self {
        let parts: Vec<_> = path.trim_matches('/').split('/').collect();
        let rest = if parts[0] == "api" { &parts[2..] } else { &parts[3..] };
        let (namespace, rest) = match rest {
            ["namespaces", namespace, rest @ ..] => (Some((*namespace).to_owned()), rest),
            rest => (None, rest),
        };
        Self { collection: rest[0].to_owned(), namespace, name: rest.get(1).map(|name| (*name).to_owned()) }
    }
}

impl Server {
    pub fn client(self: &Arc<Self>) -> kube::Client {
        let server = self.clone();
        let service = tower::service_fn(move |request: Request<Body>| {
            let server = server.clone();
            async move {
                if server.ignores() {
                    std::future::pending::<()>().await;
                }
                let (head, body) = request.into_parts();
                let body = body.collect().await.map(|body| body.to_bytes()).unwrap_or_default();
                server.answer(&head, &body).ok_or("connection refused")
            }
        });
        kube::Client::new(service, "default")
    }

    fn answer(&self, head: &http::request::Parts, body: &[u8]) -> Option<Answer> {
        let query = head.uri.query().unwrap_or_default();
        if query.contains("watch=") {
            let silence = futures_util::stream::pending::<Result<Frame<Bytes>, Infallible>>();
            return Some(Response::new(StreamBody::new(silence).boxed_unsync()));
        }
        let mut state = self.state.lock().expect("the lock is not poisoned");
        state.requests += 1;
        if head.method != Method::GET {
            if state.lives_for.is_some_and(|writes| state.writes >= writes) {
                return None;
            }
            state.writes += 1;
        }
        let body: Value = serde_json::from_slice(body).unwrap_or_default();
        let is_dry_run = query.contains("dryRun=");
        let policy = state.policy.as_ref().filter(|_| head.method == Method::POST);
        if let Some(message) = policy.and_then(|policy| policy(&body, is_dry_run)) {
            return Some(response(403, &json!({"status": "Failure", "code": 403, "message": message})));
        }

        let path = ResourcePath::of(head.uri.path());
        if head.method != Method::GET && state.behind_webhook == Some(&path.collection) {
            let message = "Internal error occurred: failed calling webhook";
            return Some(response(500, &json!({"status": "Failure", "code": 500, "message": message})));
        }

        let unchanged = is_dry_run.then(|| state.objects.clone());
        let refusal = state.eviction_refusal.filter(|_| head.uri.path().ends_with("/eviction"));
        let result = match refusal {
            Some((code, _)) => Err(code),
            None => state.carry_out(&head.method, &path, body),
        };
        if let Some(objects) = unchanged {
            state.objects = objects;
        }

        let (code, answer) = match result {
            Ok(answer) => (200, answer),
            Err(code) => {
                let causes =
                    if state.leaving { json!([{"reason": "NamespaceTerminating"}]) } else { json!([]) };
                let text = if code == 403 {
                    "exceeded quota: small"
                } else {
                    refusal.map_or("no", |(_, text)| text)
                };
                let (message, details) = (format!("{text} ({code})"), json!({"causes": causes}));
                let reason = if code == 409 && head.method == Method::POST { "AlreadyExists" } else { "" };
                let answer = json!({"status": "Failure", "code": code, "reason": reason, "message": message, "details": details});
                (code, answer)
            }
        };
        Some(response(code, &answer))
    }

    pub fn admit(&self, policy: impl Fn(&Value, bool) -> Option<String> + Send + 'static) {
        self.state.lock().expect("the lock is not poisoned").policy = Some(Box::new(policy));
    }

    fn ignores(&self) -> bool {
        let mut state = self.state.lock().expect("the lock is not poisoned");
        let ignores = state.ignored > 0;
        state.ignored = state.ignored.saturating_sub(1);
        ignores
    }

    pub fn ignore(&self, requests: usize) {
        self.state.lock().expect("the lock is not poisoned").ignored = requests;
    }

    pub fn leave(&self) {
        self.state.lock().expect("the lock is not poisoned").leaving = true;
    }

    pub fn fill(&self, collection: Option<&'static str>) {
        self.state.lock().expect("the lock is not poisoned").full = collection;
    }

    pub fn stop_webhook(&self, collection: &'static str) {
        self.state.lock().expect("the lock is not poisoned").behind_webhook = Some(collection);
    }

    pub fn fail_reads(&self, name: Option<&'static str>) {
        self.state.lock().expect("the lock is not poisoned").unavailable = name;
    }

    pub fn refuse_evictions(&self, code: u16, text: &'static str) {
        self.state.lock().expect("the lock is not poisoned").eviction_refusal = Some((code, text));
    }

    /// Returns the objects of a collection by name.
    pub fn all(&self, collection: &str) -> BTreeMap<String, Value> {
        let state = self.state.lock().expect("the lock is not poisoned");
        let found = state.objects.iter().filter(|((kind, ..), _)| kind == collection);
        found.map(|((_, _, name), object)| (name.clone(), object.clone())).collect()
    }

    pub fn put(&self, collection: &str, object: Value) {
        let mut state = self.state.lock().expect("the lock is not poisoned");
        let namespace = object["metadata"]["namespace"].as_str().map(str::to_owned);
        let path = ResourcePath { collection: collection.to_owned(), namespace, name: None };
        state.carry_out(&Method::POST, &path, object).expect("it is new");
    }

    /// Applies a merge patch to an object.
    pub fn change(&self, collection: &str, name: &str, other: &Value) {
        let mut state = self.state.lock().expect("the lock is not poisoned");
        let mut objects = state.objects.iter_mut();
        let (_, object) =
            objects.find(|((kind, _, known), _)| kind == collection && known == name).expect("it exists");
        merge(object, other.clone());
    }

    pub fn remove(&self, collection: &str, name: &str) {
        let mut state = self.state.lock().expect("the lock is not poisoned");
        state.objects.retain(|(kind, _, known), _| kind != collection || known != name);
    }

    /// Returns the number of requests and of writes so far.
    pub fn counts(&self) -> (usize, usize) {
        let state = self.state.lock().expect("the lock is not poisoned");
        (state.requests, state.writes)
    }

    pub fn die_after(&self, writes: Option<usize>) {
        self.state.lock().expect("the lock is not poisoned").lives_for = writes;
    }
}

impl State {
    fn carry_out(&mut self, method: &Method, path: &ResourcePath, body: Value) -> Result<Value, u16> {
        let namespace = path.namespace.clone().unwrap_or_default();
        let Some(name) = &path.name else {
            return if method == Method::POST {
                self.create(path, &namespace, body)
            } else {
                Ok(self.list(path))
            };
        };
        let key = (path.collection.clone(), namespace.clone(), name.clone());
        let old = self.objects.get(&key).cloned();
        let stale =
            |old: &Value, wanted: &Value| !wanted.is_null() && *wanted != old["metadata"]["resourceVersion"];
        match (method, old) {
            (&Method::GET, _) if self.unavailable == Some(name) => Err(503),
            (&Method::GET, Some(old)) => Ok(old),
            (&Method::DELETE, Some(old)) => {
                let wanted = &body["preconditions"];
                let is_other = !wanted["uid"].is_null() && wanted["uid"] != old["metadata"]["uid"];
                if is_other || stale(&old, &wanted["resourceVersion"]) {
                    return Err(409);
                }
                self.objects.remove(&key);
                Ok(old)
            }
            (&Method::PATCH | &Method::PUT, Some(old))
                if stale(&old, &body["metadata"]["resourceVersion"]) =>
            {
                Err(409)
            }
            (&Method::PATCH | &Method::PUT, Some(mut new)) => {
                if method == Method::PUT {
                    new["metadata"] = json!({"uid": new["metadata"]["uid"], "namespace": namespace});
                }
                merge(&mut new, body);
                self.version += 1;
                new["metadata"]["resourceVersion"] = json!(self.version.to_string());
                self.objects.insert(key, new.clone());
                Ok(new)
            }
            // Server-side apply creates a missing object.
            (&Method::PATCH, None) if !body["kind"].is_null() => self.create(path, &namespace, body),
            _ => Err(404),
        }
    }

    fn create(&mut self, path: &ResourcePath, namespace: &str, mut object: Value) -> Result<Value, u16> {
        let name = object["metadata"]["name"].as_str().unwrap_or_default().to_owned();
        let key = (path.collection.clone(), namespace.to_owned(), name);
        if self.leaving || self.full.is_some_and(|full| full == path.collection) {
            return Err(403);
        }
        if self.objects.contains_key(&key) {
            return Err(409);
        }
        self.version += 1;
        object["metadata"]["namespace"] = json!(namespace);
        object["metadata"]["uid"] = json!(format!("uid-{}", self.version));
        object["metadata"]["resourceVersion"] = json!(self.version.to_string());
        self.objects.insert(key, object.clone());
        Ok(object)
    }

    fn list(&self, path: &ResourcePath) -> Value {
        let is_there = |namespace: &String| path.namespace.as_ref().is_none_or(|wanted| wanted == namespace);
        let found = self
            .objects
            .iter()
            .filter(|((kind, namespace, _), _)| *kind == path.collection && is_there(namespace));
        let items: Vec<_> = found.map(|(_, object)| object).collect();
        json!({"metadata": {"resourceVersion": self.version.to_string()}, "items": items})
    }
}

fn response(code: u16, answer: &Value) -> Answer {
    let body = Full::new(Bytes::from(answer.to_string())).boxed_unsync();
    Response::builder().status(code).body(body).expect("an answer")
}

/// Applies a JSON merge patch (RFC 7386).
fn merge(into: &mut Value, patch: Value) {
    match patch {
        Value::Object(patch) => {
            if !into.is_object() {
                *into = json!({});
            }
            for (key, value) in patch {
                match value {
                    Value::Null => drop(into.as_object_mut().and_then(|object| object.remove(&key))),
                    value => merge(&mut into[key.as_str()], value),
                }
            }
        }
        other => *into = other,
    }
}
