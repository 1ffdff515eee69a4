//! The dashboard's commands restore the point that the user selected, and only users see its updates.

use crate::agent::alerts::get;
use crate::agent::dashboard::{commands_in, install_programs, shell};
use crate::agent::harness::{Guarding, Place};
use crate::harness::{DEADLINE, done, endpoints};
use rekindle_testkit::etcd::{Cluster, Members};
use rekindle_testkit::{Version, poll_again};
use serde_json::Value;
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::time::Instant;

const NO_CAPTURE: &str = "  archives: [{url: HERE/archive}]\n  capture: {enabled: false}\n";

/// An agent without users, and a shell for its commands.
struct Dashboard {
    place: Place,
    address: String,
    _agent: Guarding,
}

impl Dashboard {
    fn start(place: Place, cluster: &Cluster, fields: &str) -> Self {
        install_programs(&place);
        let mut agent = Guarding::start(&place.configure("agent", cluster, "", fields));
        Self { place, address: agent.address(), _agent: agent }
    }

    fn page(&self, query: &str) -> String {
        get(&self.address, &format!("/clusters/prod/points{query}"))
    }

    fn api(&self, path: &str) -> Value {
        serde_json::from_str(&get(&self.address, &format!("/api/v1/clusters/prod/{path}"))).unwrap()
    }

    /// Waits until the API has a value at a JSON pointer that `is_wanted`.
    #[track_caller]
    fn wait_for(&self, path: &str, pointer: &str, is_wanted: impl Fn(&Value) -> bool) {
        let deadline = Instant::now() + DEADLINE;
        while !self.api(path).pointer(pointer).is_some_and(&is_wanted) {
            assert!(poll_again(deadline), "{pointer} in {}", self.api(path));
        }
    }

    /// The queries of the page's links that set `parameter`.
    fn links(&self, query: &str, parameter: &str) -> Vec<String> {
        let page = self.page(query);
        let links = page.split(" href=\"").filter_map(|rest| rest.split('"').next());
        let links = links.filter(|link| link.starts_with('?') && link.contains(parameter));
        links.map(|link| link.replace("&amp;", "&")).collect()
    }

    /// Runs the export that a page offers, and returns the value of `/k` in the file.
    #[track_caller]
    fn exported(&self, query: &str) -> String {
        let page = self.page(query);
        let export = commands_in(&page).into_iter().find(|line| line.contains(" archive export "));
        let export = export.expect(&page).replace("IDENTITY-FILE", "key.txt");
        done(shell(&self.place, &format!("{export} --force")).current_dir(self.place.path("")));
        done(["get", &self.place.path("snapshot.db"), "/k", "--show-secrets"]).trim().to_owned()
    }

    #[track_caller]
    fn assert_no_offer(&self, query: &str) {
        assert_eq!(commands_in(&self.page(query)), [""; 0]);
        let moment = self.api(&format!("moment{query}"));
        assert!(moment["error"].is_string() && moment["commands"].is_null(), "{moment}");
    }
}

#[test]
fn each_base_backup_and_candidate_restores_its_own_data() {
    let clusters = [(); 2].map(|()| Cluster::start(Version::LATEST, Members(1)));
    let place = Place::new();
    let values = ["a1", "b1", "a2", "b2"];
    for (value, cluster) in values.iter().zip(clusters.iter().cycle()) {
        cluster.etcdctl(["put", "/k", value]);
        done(["save", &place.path("archive"), "--endpoints", &endpoints(cluster)]);
    }
    let dashboard = Dashboard::start(place, &clusters[0], &format!("{NO_CAPTURE}  paused: test\n"));
    dashboard.wait_for("points", "/bases/3", Value::is_object);
    let exported = |parameter| {
        let links = dashboard.links("", parameter);
        links.iter().map(|link| dashboard.exported(link)).collect::<Vec<_>>()
    };
    assert_eq!(exported("base="), ["b2", "a2", "b1", "a1"]);
    // Both clusters were backed up at the same time, so `restore` refuses to choose.
    dashboard.assert_no_offer("");
    assert_eq!(exported("point="), ["a2", "b2"]);
}

#[test]
fn a_deletion_is_offered_only_while_the_archive_has_the_revision_before_it() {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    for number in 0..30 {
        cluster.etcdctl(["put", &format!("/app/{number}"), "v"]);
    }
    cluster.etcdctl(["put", "/k", "archived"]);
    let fields = "  archives: [{url: HERE/archive}]\n  capture: {flushInterval: 1h}\n";
    let dashboard = Dashboard::start(Place::new(), &cluster, fields);
    dashboard.wait_for("points", "/newest/revision", |revision| revision == 32);
    cluster.etcdctl(["put", "/k", "before the deletion"]);
    cluster.etcdctl(["del", "--prefix", "/app/"]);
    cluster.etcdctl(["put", "/k", "after the deletion"]);
    dashboard.wait_for("activity", "/deletions/0/revisionBefore", |revision| revision == 33);
    let link = dashboard.links("", "deletion=").remove(0);
    dashboard.assert_no_offer(&link);
    assert_eq!(dashboard.exported(""), "archived");

    done(["save", &dashboard.place.path("archive"), "--endpoints", &endpoints(&cluster)]);
    assert_eq!(dashboard.api(&format!("moment{link}"))["restorable"]["revision"], 33);
    assert_eq!(dashboard.exported(&link), "before the deletion");

    fs::rename(dashboard.place.path("archive"), dashboard.place.path("unmounted")).unwrap();
    dashboard.assert_no_offer(&link);
    dashboard.assert_no_offer("");
}

#[test]
fn commands_keep_their_point_after_later_writes_with_and_without_the_private_key() {
    for key in ["", ", identityFiles: [HERE/key.txt]"] {
        let (cluster, place) = (Cluster::start(Version::LATEST, Members(1)), Place::new());
        done(["archive", "init", &place.path("sealed"), "--generate-keys", &place.path("key.txt")]);
        let fields =
            format!("  archives: [{{url: HERE/sealed{key}}}]\n  capture: {{flushInterval: 1s}}\n");
        let dashboard = Dashboard::start(place, &cluster, &fields);
        dashboard.wait_for("points", "/bases/0", Value::is_object);
        cluster.etcdctl(["put", "/k", "first"]);
        dashboard.wait_for("moment", "/restorable/revision", |revision| revision == 2);
        let newest = format!("?point={}", dashboard.api("moment")["point"].as_str().unwrap());
        let time = format!("?at={}", jiff::Timestamp::now());
        cluster.etcdctl(["put", "/k", "second"]);
        dashboard.wait_for("moment", "/restorable/revision", |revision| revision == 3);
        assert_eq!(
            [&newest, &time, ""].map(|query| dashboard.exported(query)),
            ["first", "first", "second"]
        );
        let warnings = &dashboard.api(&format!("moment{time}"))["warnings"];
        assert_eq!(warnings[0].is_string(), key.is_empty(), "{warnings}");
    }
}

/// Sends a request with one header, and returns the lines of the response.
fn request(address: &str, target: &str, header: &str) -> impl Iterator<Item = String> + use<> {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(DEADLINE)).unwrap();
    write!(stream, "{target} HTTP/1.0\r\nHost: {address}\r\n{header}\r\n\r\n").unwrap();
    BufReader::new(stream).lines().map(Result::unwrap)
}

#[test]
fn live_updates_end_with_the_session_and_with_the_token() {
    let (cluster, place) = (Cluster::start(Version::LATEST, Members(1)), Place::new());
    let token = "old-token-0123456789";
    fs::write(place.path("token"), token).unwrap();
    let access = "http: {access: [{name: ann, token: 'file:HERE/token'}]}\n";
    let mut agent = Guarding::start(&place.configure("agent", &cluster, access, NO_CAPTURE));
    let address = agent.address();
    let shared = "/clusters/prod/points?at=2026-11-20T10:00:00Z";
    let mut form = request(&address, &format!("GET {shared}"), "Accept: text/html");
    assert!(form.any(|line| line.contains(&format!("name=\"next\" value=\"{shared}\""))));

    let cookie = request(&address, &format!("POST /sign-in?token={token}"), "Content-Length: 0")
        .find_map(|line| Some(line.strip_prefix("set-")?.split(';').next()?.to_owned()))
        .unwrap();
    let bearer = format!("Authorization: Bearer {token}");
    let [mut session, mut client] =
        [&cookie, &bearer].map(|header| request(&address, "GET /live?of=/clusters/prod", header));
    assert!(session.any(|line| line.starts_with("event: ")));
    let assert_ends = |mut stream: Box<dyn Iterator<Item = String>>| {
        let deadline = Instant::now() + DEADLINE;
        assert!(stream.all(|_| Instant::now() < deadline), "the updates have not ended");
    };
    request(&address, "POST /sign-out", &cookie).for_each(drop);
    assert_ends(Box::new(session));
    assert!(client.any(|line| line.starts_with("event: ")));
    fs::write(place.path("token"), "the-new-token-0123456789").unwrap();
    assert_ends(Box::new(client));
    agent.stop();
}
