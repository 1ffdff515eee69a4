//! Tests of the HTTP server. They iterate over the route table, so new routes are covered
//! automatically.

use super::auth::AccessLevel;
use super::browse::CommandRunner;
use super::routes::{ROUTES, Route, Verb};
use super::{ForwardError, ForwardFuture, RemoteAgents, ServerSettings, start};
use crate::jobs::records::{AgentIdentity, JobRun, Outcome, Record, now, put};
use crate::log::LogLine;
use crate::monitor::overview::ClusterView;
use crate::state::restore_points::{ArchivePoints, BasePoint};
use crate::state::{AgentState, ArchiveListing, ClusterState, JobState, SharedState};
use axum::body::Bytes;
use axum::http::{Request, Response};
use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;
use rekindle_archive::Store;
use rekindle_config::{Config, Http, Role, ServerTls};
use rekindle_os::child::ChildOutput;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;

mod agent_alerts;
mod candidates;
mod inside;
mod timeline;
mod tls;

/// A running test server, with its state and captured log lines.
struct TestServer {
    address: SocketAddr,
    log_lines: Arc<Mutex<Vec<LogLine>>>,
    shared: SharedState,
    state: tempfile::TempDir,
}

/// One user per role. Each token is the role name, padded to the minimum length.
const ACCESS: &str = "access:
- {name: view, token: view-0123456789abcdef}
- {name: see-secrets, token: readSecrets-0123456789abcdef, roles: [seeSecrets]}
- {name: operate, token: operate-0123456789abcdef, roles: [operate]}
";

fn token(role: Role) -> String {
    format!("Authorization: Bearer {}-0123456789abcdef", role.name())
}

fn minutes_ago(number: i64) -> Timestamp {
    now().checked_sub(SignedDuration::from_mins(number)).unwrap()
}

fn cluster() -> ClusterState {
    let yaml =
        "clusters:\n- {name: prod, endpoints: ['h:1'], archives: [{place: /backup, prune: {}}]}\n";
    let cluster = Config::parse(yaml).unwrap().clusters.remove(0);
    let base = |number: i64| BasePoint {
        id: number.unsigned_abs(),
        at: minutes_ago(100 - number),
        revision: number,
        size: 1000,
        new_bytes: 10,
        erased: false,
    };
    let points =
        ArchivePoints { bases: Arc::new((0..100).map(base).collect()), ..ArchivePoints::default() };
    let points = Some((now(), Arc::new(points)));
    let holding = ArchiveListing { points, ..ArchiveListing::default() };
    let mut state = ClusterState { cluster: Some(Arc::new(cluster)), ..ClusterState::default() };
    state.health.observe_healthy(now());
    state.listings.insert("/backup".to_owned(), holding);
    state.checks.entry("/backup".to_owned()).or_default().read_at = Some(now());
    for job in ["drill-main", "prune-main"] {
        state.jobs.insert(job.to_owned(), JobState::default());
    }
    state
}

fn serve(access: &str) -> TestServer {
    serve_with(access, None)
}

fn serve_with(access: &str, others: Option<Arc<dyn RemoteAgents>>) -> TestServer {
    serve_with_tls(access, others, None)
}

fn serve_with_tls(
    access: &str,
    others: Option<Arc<dyn RemoteAgents>>,
    tls: Option<ServerTls>,
) -> TestServer {
    serve_with_runner(access, others, tls, Arc::new(inside::run))
}

fn serve_with_runner(
    access: &str,
    others: Option<Arc<dyn RemoteAgents>>,
    tls: Option<ServerTls>,
    runner: CommandRunner,
) -> TestServer {
    let state = tempfile::tempdir().unwrap();
    let own = state.path().join("clusters/prod");
    std::fs::create_dir_all(&own).unwrap();
    let run = JobRun {
        cluster: "prod".to_owned(),
        job: "drill-main".to_owned(),
        slot: minutes_ago(5),
        attempt: 1,
    };
    let agent = AgentIdentity { id: "1".to_owned(), host: "h".to_owned() };
    let mut record = Record::new(&run, &agent, minutes_ago(5), minutes_ago(4), Outcome::Failed);
    record.reason = Some("<script>alert(1)</script>, \"quoted\"".to_owned());
    put(&Store::directory(&own).unwrap(), &record).unwrap();
    let mut agent_state = AgentState::new(minutes_ago(200));
    agent_state.clusters.insert("prod".to_owned(), cluster());
    agent_state.http = Arc::new(serde_saphyr::from_str::<Http>(access).unwrap());
    let (shared, printed) = (SharedState::new(agent_state), Arc::<Mutex<Vec<_>>>::default());
    let heard = Arc::clone(&printed);
    let settings = ServerSettings {
        listen: "127.0.0.1:0".parse().unwrap(),
        tls,
        config: "/etc/rekindle/config.yaml".into(),
        state: state.path().to_owned(),
        host: "node-1".to_owned(),
        log: Arc::new(move |line| heard.lock().push(line)),
        run: runner,
        remote_agents: others,
    };
    let address = start(settings, shared.clone()).unwrap();
    TestServer { address, log_lines: printed, shared, state }
}

/// Sends a request and returns the status, the lower-cased headers and the body. Event streams
/// return an empty body.
fn send_request(
    served: &TestServer,
    verb: &str,
    path: &str,
    headers: &[&str],
    body: &str,
) -> (u16, String, String) {
    let mut stream = TcpStream::connect(served.address).unwrap();
    let host = format!("Host: {}", served.address);
    let is_named = headers.iter().any(|header| header.starts_with("Host:"));
    let named = if is_named { None } else { Some(&*host) };
    let all: String = named.iter().chain(headers).map(|header| format!("{header}\r\n")).collect();
    let length = body.len();
    write!(
        stream,
        "{verb} {path} HTTP/1.1\r\n{all}Connection: close\r\nContent-Length: {length}\r\n\r\n"
    )
    .unwrap();
    // The server may close the connection before an oversized body is fully sent.
    let _ = stream.write_all(body.as_bytes());
    let mut stream = BufReader::new(stream);
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        assert!(stream.read_line(&mut head).unwrap() > 0, "{verb} {path}: {head}");
    }
    let status = head.split(' ').nth(1).unwrap().parse().unwrap();
    let mut text = String::new();
    if !head.contains("text/event-stream") {
        let _ = stream.read_to_string(&mut text);
    }
    (status, head.to_lowercase(), text)
}

fn path_of(route: &Route) -> String {
    let path = route.path.replace("{cluster}", "prod");
    match route.path {
        "/live" => format!("{path}?of=/clusters/prod"),
        _ if route.fields == ["job"] => format!("{path}?job=drill-main"),
        _ if route.fields.starts_with(&["id", "jobs"]) => format!("{path}?id=1&jobs=base"),
        _ if route.fields.contains(&"key") => format!("{path}?key=/registry/pods/shop/web"),
        _ if route.path.ends_with("/changes") => format!("{path}?from=2026-12-01T10:00:00Z"),
        _ => path,
    }
}

/// Requests every route with each role, without credentials, cross-origin, with a foreign host name
/// and through a proxy.
#[test]
fn every_route_enforces_access_control() {
    let served = serve(ACCESS);
    for route in ROUTES {
        let (verb, path) = (route.verb.name(), path_of(route));
        let status = |headers: &[&str]| send_request(&served, verb, &path, headers, "").0;
        let check = |who: &str, headers: &[&str], want: &[u16]| {
            let found = status(headers);
            assert!(want.contains(&found), "{verb} {path} by {who}: {found}, not {want:?}");
        };
        let good = [200, 202, 303];
        match route.access {
            AccessLevel::Open => {
                check("an anonymous client", &[], &good);
                check("a scraper that uses another host name", &["Host: x"], &good);
                continue;
            }
            // Signing in without a token returns 401.
            AccessLevel::Anonymous => check("an anonymous client", &[], &[200, 303, 401]),
            needs @ (AccessLevel::Role(_) | AccessLevel::NamedUser) => {
                check("a client without credentials", &[], &[401]);
                check("a client with an invalid token", &["Authorization: Bearer guessed"], &[401]);
                for role in Role::ALL {
                    let may = [
                        AccessLevel::NamedUser,
                        AccessLevel::Role(Role::View),
                        AccessLevel::Role(role),
                    ]
                    .contains(&needs);
                    check(role.name(), &[&token(role)], if may { &good } else { &[403] });
                }
            }
        }
        let shown = token(Role::Operate);
        check("a cross-origin page", &[&shown, "Origin: http://evil.example"], &[403]);
        check("a foreign host name", &[&shown, "Host: evil.example"], &[421]);
        check("a proxied client", &[&shown, "X-Forwarded-For: 10.0.0.1"], &[403]);
    }
}

/// Without configured users, local clients get anonymous view access and nothing more.
#[test]
fn local_anonymous_client_may_only_view() {
    let served = serve("{}");
    for route in ROUTES.iter().filter(|route| route.verb == Verb::Get) {
        let (status, head, body) = send_request(&served, "GET", &path_of(route), &[], "");
        let want = match route.access {
            AccessLevel::Role(Role::View) | AccessLevel::Open | AccessLevel::Anonymous => {
                [200, 303]
            }
            AccessLevel::NamedUser if !route.path.starts_with("/api/") => {
                assert!(body.contains("Add a user to see inside backups"), "{body}");
                assert!(
                    !body.contains("/registry/configmaps") && !body.contains("colour"),
                    "{body}"
                );
                [200, 200]
            }
            AccessLevel::Role(_) | AccessLevel::NamedUser => [403, 403],
        };
        assert!(want.contains(&status), "{}: {status} {body}", route.path);
        assert!(head.contains("content-security-policy: default-src 'none'"), "{head}");
        let is_page = head.contains("text/html");
        assert!(!is_page || !body.contains("<script>alert"), "{}", route.path);
    }
    let (status, ..) = send_request(&served, "DELETE", "/clusters/prod", &[], "");
    assert_eq!(status, 405);
}

#[test]
fn an_outage_is_one_card_with_the_cause_and_a_command() {
    let served = serve("{}");
    let report = serde_json::json!({
        "members": [
            {"name": "a", "id": "a1", "peerUrls": ["http://10.0.0.1:2380"], "dbSize": 50, "dbSizeQuota": 200},
            {"name": "b", "id": "b2", "peerUrls": ["http://10.0.0.2:2380"], "error": "refused"},
        ],
        "findings": [{"name": "NoQuorum", "what": "the quorum is lost", "remedy": "run `mend it`"}],
    });
    let thresholds = crate::state::health::HealthThresholds { failure: 1, success: 1 };
    served.shared.with_cluster("prod", |state| {
        state.health.apply_report(serde_json::from_value(report).unwrap(), now(), thresholds);
    });
    for path in ["/clusters/prod", "/clusters/prod/members"] {
        let page = send_request(&served, "GET", path, &[], "").2;
        let first = page.split("<section").nth(1).unwrap();
        for want in ["The quorum is lost", "<span>mend</span> <span>it</span>"] {
            assert!(first.contains(want), "{want}: {first}");
        }
        assert!(path.ends_with("prod") || (page.contains("b2") && page.contains("25%")), "{page}");
    }
}

/// In an outage, the last run of a snapshot job has usually failed.
#[test]
fn commands_name_the_snapshot_that_the_last_successful_save_recommends() {
    let served = serve("{}");
    let yaml = "clusters:\n- {name: prod, endpoints: ['h:1'], snapshots: [{name: s, schedule: '@hourly', \
                destinations: ['/b/%s.db']}]}\n";
    let saved = rekindle_protocol::jobs::SnapshotOutput {
        file: "/b/emptied.db".to_owned(),
        recommended_file: Some("/b/full.db".to_owned()),
        recommended_revision: Some(9),
        ..Default::default()
    };
    let report = serde_json::json!({"findings": [{"name": "NoQuorum"}]});
    let thresholds = crate::state::health::HealthThresholds { failure: 1, success: 1 };
    served.shared.with_cluster("prod", |state| {
        state.cluster = Some(Arc::new(Config::parse(yaml).unwrap().clusters.remove(0)));
        state.health.apply_report(serde_json::from_value(report).unwrap(), now(), thresholds);
        let job = state.jobs.entry("snapshot-s".to_owned()).or_default();
        let agent = AgentIdentity { id: "a".to_owned(), host: "h".to_owned() };
        let run = JobRun {
            cluster: "prod".to_owned(),
            job: "snapshot-s".to_owned(),
            slot: now(),
            attempt: 1,
        };
        let record = |outcome| Record::new(&run, &agent, now(), now(), outcome);
        let output = Some(serde_json::json!(saved));
        job.apply_record(Record { output, ..record(Outcome::Done) }, true);
        job.apply_record(record(Outcome::Failed), true);
    });
    // The page of drills shows its command only while no drill has run.
    std::fs::remove_dir_all(served.state.path().join("clusters/prod/records")).unwrap();
    let page = send_request(&served, "GET", "/clusters/prod/drills", &[], "").2;
    assert!(page.contains("drill</span> <span>/b/full.db"), "{page}");
}

/// Invalid parameters return a 4xx status, never a server error.
#[test]
fn invalid_parameters_return_client_errors() {
    let served = serve(ACCESS);
    let shown = token(Role::SeeSecrets);
    let long = "x".repeat(5000);
    let many = "9".repeat(40);
    let bad = ["x", "-1", "0", "%00", "%ff%fe", "9999-99-99T99:99", "<b>", &*many, &*long];
    for route in ROUTES.iter().filter(|route| route.path != "/live") {
        let (verb, path) = (route.verb.name(), path_of(route));
        // An unauthorized request is refused before its parameters are read.
        let is_read = route.access != AccessLevel::Role(Role::Operate);
        for field in route.fields {
            for value in bad {
                let asked = format!("{}?{field}={value}", path.split('?').next().unwrap());
                let (status, _, body) = send_request(&served, verb, &asked, &[&shown], "");
                assert!(status < 500, "{asked}: {status} {body}");
                let is_time = ["at", "from", "to"].contains(field);
                assert!(!(is_time && is_read) || status == 400, "{asked}: {status}");
            }
        }
        let (status, _, _) = send_request(&served, verb, &path, &[&shown], &"x".repeat(20_000));
        assert_eq!(status, if is_read { 413 } else { 403 }, "{path}");
    }
    for nothing in ["/clusters/other", "/api/v1/clusters/other/points", "/clusters/..%2f", "/x"] {
        assert_eq!(send_request(&served, "GET", nothing, &[&shown], "").0, 404, "{nothing}");
    }
}

/// Secrets are shown only with the role and on explicit request, and each access is logged.
#[test]
fn secrets_require_role_and_explicit_request() {
    let served = serve(ACCESS);
    let (view, sees) = (token(Role::View), token(Role::SeeSecrets));
    for page in ["/api/v1/clusters/prod/value", "/api/v1/clusters/prod/history"] {
        let status = |who: &str, fields: &str| {
            send_request(&served, "GET", &format!("{page}?{fields}"), &[who], "").0
        };
        let (object, other) = ("key=/registry/secrets/shop/db", "key=/app/password");
        let shown = |key| format!("{key}&secrets=shown");
        assert_eq!([status(&view, object), status(&view, &shown(object))], [200, 403], "{page}");
        assert_eq!([status(&view, other), status(&view, &shown(other))], [403, 403], "{page}");
        assert_eq!([status(&sees, object), status(&sees, &shown(object))], [200, 200], "{page}");
        assert_eq!([status(&sees, other), status(&sees, &shown(other))], [403, 200], "{page}");
    }
    let printed = served.log_lines.lock();
    let audit = format!("used role {}: \"/app/password\"", Role::SeeSecrets.name());
    let told = printed.iter().filter(|line| line.text.contains(&audit));
    assert_eq!(told.count(), 2, "{printed:?}");
}

#[test]
fn a_browser_signs_in_and_out() {
    let served = serve(ACCESS);
    let (status, head, page) = send_request(&served, "GET", "/clusters/prod", &[], "");
    assert!(status == 401 && page.contains("action=\"/sign-in\""), "{page}");
    assert!(head.contains("www-authenticate"), "{head}");
    let sign_in = |token: &str, next: &str| {
        send_request(&served, "POST", "/sign-in", &[], &format!("token={token}&next={next}"))
    };
    assert_eq!(sign_in("nobodys", "/").0, 401);
    let (status, head, _) = sign_in("operate-0123456789abcdef", "//evil.example");
    assert!(status == 303 && head.contains("location: /\r\n"), "{head}");
    let cookie = head.lines().find_map(|line| line.strip_prefix("set-cookie: ")).unwrap();
    assert!(cookie.contains("httponly") && cookie.contains("samesite=strict"), "{cookie}");
    let cookie = format!("Cookie: {}", cookie.split(';').next().unwrap());
    let (status, _, page) = send_request(&served, "GET", "/clusters/prod", &[&cookie], "");
    assert!(status == 200 && page.contains("Sign out operate"), "{page}");
    assert_eq!(send_request(&served, "POST", "/sign-out", &[&cookie], "").0, 303);
    assert_eq!(send_request(&served, "GET", "/clusters/prod", &[&cookie], "").0, 401);
    let printed = served.log_lines.lock();
    assert!(printed.iter().any(|line| line.text.contains("operate at 127.0.0.1 signed in")));
    assert!(!printed.iter().any(|line| line.text.contains("0123456789")), "{printed:?}");
}

/// Jobs that delete data cannot be started over HTTP by any user.
#[test]
fn run_now_queues_only_non_destructive_jobs() {
    let served = serve(ACCESS);
    let shown = token(Role::Operate);
    let run = |job: &str| {
        send_request(
            &served,
            "POST",
            "/api/v1/clusters/prod/runs",
            &[&shown],
            &format!("job={job}"),
        )
    };
    let (status, _, body) = run("drill-main");
    assert!(status == 202 && body.contains("drill-main"), "{body}");
    let requests = served.state.path().join("clusters/prod/requests");
    let request = std::fs::read_dir(&requests).unwrap().next().unwrap().unwrap().path();
    let request: serde_json::Value =
        serde_json::from_slice(&std::fs::read(request).unwrap()).unwrap();
    assert_eq!(request["job"], "drill-main");
    assert_eq!([run("prune-main").0, run("other").0, run("").0], [404; 3]);
    assert_eq!(std::fs::read_dir(&requests).unwrap().count(), 1);
    let printed = served.log_lines.lock();
    let audit = "user operate at 127.0.0.1 used role operate: POST /api/v1/clusters/prod/runs";
    assert!(printed.iter().any(|line| line.text == audit), "{printed:?}");
}

/// A reloaded configuration revokes a token immediately.
#[test]
fn reload_revokes_token() {
    let served = serve(ACCESS);
    let shown = token(Role::View);
    let status = || send_request(&served, "GET", "/", &[&shown], "").0;
    assert_eq!(status(), 303);
    let others = ACCESS.replace("view-0", "another-0");
    served.shared.lock().http = Arc::new(serde_saphyr::from_str::<Http>(&others).unwrap());
    assert_eq!(status(), 401);
}

/// Live updates contain the changed parts of a page and no others.
#[test]
fn live_updates_send_only_changed_parts() {
    let served = serve("{}");
    let (_, _, page) = send_request(&served, "GET", "/clusters/prod", &[], "");
    let (_, live) = page.split_once("data-live=\"").unwrap();
    let live = live.split('"').next().unwrap().replace("&amp;", "&");
    let mut stream = TcpStream::connect(served.address).unwrap();
    write!(stream, "GET {live} HTTP/1.1\r\nHost: localhost\r\n\r\n").unwrap();
    let mut lines = BufReader::new(stream).lines().map(Result::unwrap);
    assert!(lines.by_ref().any(|line| line.contains("text/event-stream")));
    let mut agent_state = served.shared.lock();
    agent_state.clusters.get_mut("prod").unwrap().paused = Some("upgrade".to_owned());
    agent_state.alerts = vec![crate::state::alert::Alarm {
        name: crate::state::alert::AlertName::Paused,
        severity: crate::state::alert::Severity::Warning,
        cluster: "prod".to_owned(),
        subject: String::new(),
        summary: "scheduled jobs are paused: upgrade".to_owned(),
        remedy: "resume".to_owned(),
        since: now(),
        muted: false,
        cause: None,
    }];
    drop(agent_state);
    let changed =
        [("verdict", "1 warning"), ("alarms", "Scheduled jobs are paused"), ("jobs", "paused")];
    for (part, what) in changed {
        let data = lines.find(|line| line.starts_with("data: {")).unwrap();
        assert!(data.contains(&format!("\"id\":\"{part}\"")) && data.contains(what), "{data}");
    }
    // The next event is a keep-alive, so nothing else changed.
    let event = lines.find(|line| line.starts_with("event: ")).unwrap();
    assert_eq!(event, "event: beat");
}

/// Fake remote agents that echo each request.
struct FakeAgents;

impl RemoteAgents for FakeAgents {
    fn clusters(&self) -> Vec<ClusterView> {
        ["far", "gone"]
            .map(|name| ClusterView { name: name.to_owned(), ..ClusterView::default() })
            .into()
    }

    fn forward(&self, cluster: Option<&str>, request: Request<Bytes>) -> ForwardFuture {
        let printed =
            format!("{cluster:?} {} {} {:?}", request.method(), request.uri(), request.body());
        let missing = ForwardError {
            status: 404,
            message: "no agent backs up this cluster".to_owned(),
            remedy: "wait",
        };
        let is_gone = cluster == Some("gone");
        Box::pin(
            async move { if is_gone { Err(missing) } else { Ok(Response::new(printed.into())) } },
        )
    }
}

/// The forwarding server applies its own access control to remote clusters.
#[test]
fn remote_clusters_use_local_access_control() {
    let served = serve_with(ACCESS, Some(Arc::new(FakeAgents)));
    let (view, operate) = (token(Role::View), token(Role::Operate));
    let get = |path: &str| send_request(&served, "GET", path, &[&view], "");
    let (status, _, page) = get("/");
    assert!(
        status == 200 && page.contains("/clusters/far") && page.contains("/clusters/gone"),
        "{page}"
    );
    assert!(get("/api/v1/clusters").2.contains("\"name\":\"far\""));
    for path in
        ["/clusters/far/points?at=1", "/live?of=/clusters/far&known=a", "/api/v1/clusters/far"]
    {
        assert!(get(path).2.contains(&format!("Some(\"far\") GET {path} b\"\"")), "{path}");
        assert_eq!(send_request(&served, "GET", path, &[], "").0, 401, "{path}");
    }
    assert_eq!(send_request(&served, "GET", "/metrics", &[], "").2, "None GET /metrics b\"\"");
    let (status, _, page) = get("/clusters/gone");
    assert!(status == 404 && page.contains("no agent backs up this cluster"), "{page}");
    let run = |who: &str| send_request(&served, "POST", "/clusters/far/runs", &[who], "job=base");
    assert_eq!(run(&view).0, 403);
    assert_eq!(run(&operate).2, "Some(\"far\") POST /clusters/far/runs b\"job=base\"");
}
