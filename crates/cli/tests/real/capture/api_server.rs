//! A minimal Kubernetes API server. It supports create, get, and merge patches with a resource
//! version precondition. `cargo xtask put-back` tests against a real one.

use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::sync::{Arc, Mutex};

/// Objects by their paths, and the paths in the order in which they were written.
#[derive(Default)]
pub struct Kept {
    pub objects: BTreeMap<String, Value>,
    pub written: Vec<String>,
}

impl Kept {
    /// Stores an object and adds the metadata that an API server generates.
    pub fn put(&mut self, path: &str, mut object: Value) -> Value {
        self.written.push(path.to_owned());
        let version = self.written.len().to_string();
        let known = self.objects.get(path).map(|it| it["metadata"]["uid"].clone());
        object["metadata"]["uid"] = known.unwrap_or_else(|| format!("new-{version}").into());
        object["metadata"]["resourceVersion"] = version.into();
        self.objects.insert(path.to_owned(), object.clone());
        object
    }

    fn answer(&mut self, method: &str, path: &str, body: Value) -> (u16, Value) {
        if path.contains("/v1beta1/") {
            return refused(404, "the server could not find the requested resource");
        }
        let named = body["metadata"]["name"].as_str().map(|name| format!("{path}/{name}"));
        match (method, self.objects.get(path)) {
            ("GET", Some(object)) => (200, object.clone()),
            ("POST", _) => match named.filter(|path| !self.objects.contains_key(path)) {
                Some(path) => (201, self.put(&path, body)),
                None => refused(409, "it is there already"),
            },
            ("PATCH", Some(object)) => {
                if object["metadata"]["resourceVersion"] != body["metadata"]["resourceVersion"] {
                    return refused(409, "the object has been modified");
                }
                let mut object = object.clone();
                merge(&mut object, body);
                (200, self.put(path, object))
            }
            _ => refused(404, &format!("{path} not found")),
        }
    }
}

fn refused(code: u16, message: &str) -> (u16, Value) {
    let status = json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure",
        "message": message, "reason": "", "code": code});
    (code, status)
}

/// RFC 7386.
fn merge(object: &mut Value, patch: Value) {
    let Value::Object(patch) = patch else { return *object = patch };
    if !object.is_object() {
        *object = json!({});
    }
    for (name, value) in patch {
        match value {
            Value::Null => _ = object.as_object_mut().unwrap().remove(&name),
            value => merge(&mut object[name], value),
        }
    }
}

/// Serves until the test process exits. Writes a kubeconfig that points to the server.
pub fn serve(kubeconfig: &Path) -> Arc<Mutex<Kept>> {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let server = format!("http://{}", listener.local_addr().unwrap());
    let config = json!({"apiVersion": "v1", "kind": "Config", "current-context": "c",
        "clusters": [{"name": "c", "cluster": {"server": server}}], "users": [{"name": "c", "user": {}}],
        "contexts": [{"name": "c", "context": {"cluster": "c", "user": "c"}}]});
    std::fs::write(kubeconfig, config.to_string()).unwrap();
    let kept = Arc::new(Mutex::new(Kept::default()));
    let shared = Arc::clone(&kept);
    std::thread::spawn(move || {
        for stream in listener.incoming().map_while(Result::ok) {
            let kept = Arc::clone(&shared);
            std::thread::spawn(move || while converse(&stream, &kept).is_some() {});
        }
    });
    kept
}

/// Answers one request. Returns `None` if the client has disconnected.
fn converse(stream: &TcpStream, kept: &Mutex<Kept>) -> Option<()> {
    let mut reader = BufReader::new(stream);
    let mut line = String::new();
    reader.read_line(&mut line).ok().filter(|read| *read > 0)?;
    let mut words = line.split(' ');
    let (method, path) = (words.next()?, words.next()?.split('?').next()?);
    let mut length = 0;
    loop {
        let mut header = String::new();
        reader.read_line(&mut header).ok()?;
        if header.trim().is_empty() {
            break;
        }
        let (name, value) = header.split_once(':')?;
        if name.eq_ignore_ascii_case("content-length") {
            length = value.trim().parse().ok()?;
        }
    }
    let mut body = vec![0; length];
    reader.read_exact(&mut body).ok()?;
    let body = serde_json::from_slice(&body).unwrap_or_default();
    let method = if line.contains("dryRun=All") { "GET" } else { method };
    let (code, answer) = kept.lock().unwrap().answer(method, path, body);
    let answer = answer.to_string();
    let head = format!("HTTP/1.1 {code} X\r\nContent-Type: application/json\r\nContent-Length: ");
    write!(&*stream, "{head}{}\r\n\r\n{answer}", answer.len()).ok()
}
