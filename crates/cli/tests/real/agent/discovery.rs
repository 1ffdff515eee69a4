//! Advertised and remembered URLs are used only if the expected member answers there.

use crate::agent::harness::{Guarding, Place};
use crate::harness::{done, rekindle, told, wait_until_found};
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Cluster, Member, Members, Site, Sites};
use serde_json::{Value, json};

/// Writes a configuration with one endpoint, and returns its path.
fn configure(place: &Place, endpoint: &str) -> String {
    let (path, state, archive) =
        (place.path("agent.yaml"), place.path("agent"), place.path("archive"));
    let text = format!(
        "state: {state}\nlisten: 127.0.0.1:0\nclusters:\n- name: prod\n  endpoints: ['{endpoint}']\n  \
         check: {{every: 1s, failsAfter: 2}}\n  capture: {{flushInterval: 1s}}\n  archives: [{{place: {archive}}}]\n"
    );
    std::fs::write(&path, text).unwrap();
    path
}

/// The exit code and JSON output of a command.
fn run(words: &[&str]) -> (i32, Value) {
    let output = rekindle(words).arg("-w=json").output().unwrap();
    eprintln!("{words:?}: {}", told(&output));
    (output.status.code().unwrap(), serde_json::from_slice(&output.stdout).unwrap_or_default())
}

/// One field of each element of an array.
fn column(array: &Value, field: &str) -> Value {
    array.as_array().unwrap().iter().map(|element| element[field].clone()).collect()
}

/// Saves a snapshot with this configuration, and returns the value of `/owner` in it.
fn saved_owner(place: &Place, config: &str) -> String {
    let file = place.path("snapshot.db");
    done(["save", &file, "--config", config]);
    let owner = done(["get", &file, "/owner"]);
    std::fs::remove_file(file).unwrap();
    owner.lines().last().unwrap().to_owned()
}

fn another_cluster() -> Cluster {
    let other = Cluster::start(Version::LATEST, Members(1));
    // More revisions than the wanted cluster has, so that it is never skipped as lagging.
    (0..3).for_each(|_| drop(other.etcdctl(["put", "/owner", "other"])));
    other
}

/// One cluster whose members advertise these URLs; `None` is the member's true URL.
fn advertising(urls: [Option<&str>; 3]) -> Vec<Cluster> {
    let sites = urls.map(|_| Sites::new(Members(1)));
    let peer =
        |(n, sites): (usize, &Sites)| format!("m{n}={}", sites.iter().next().unwrap().peer_url());
    let initial = sites.iter().enumerate().map(peer).collect::<Vec<_>>().join(",");
    std::thread::scope(|threads| {
        let start = |(n, (sites, url)): (usize, (Sites, Option<&str>))| {
            let setup = Cluster::with(Version::LATEST).on(sites).flag(format!("--name=m{n}"));
            let mut setup = setup.flag(format!("--initial-cluster={initial}"));
            if let Some(url) = url {
                setup = setup.flag(format!("--advertise-client-urls={url}"));
            }
            threads.spawn(move || setup.start())
        };
        let starting: Vec<_> = sites.into_iter().zip(urls).enumerate().map(start).collect();
        starting.into_iter().map(|thread| thread.join().unwrap()).collect()
    })
}

#[test]
fn a_single_member_is_used_at_its_given_endpoint() {
    let (other, unused) = (another_cluster(), Sites::new(Members(1)));
    for advertised in other.client_urls().into_iter().chain(unused.iter().map(Site::client_url)) {
        let flag = format!("--advertise-client-urls={advertised}");
        let cluster = Cluster::with(Version::LATEST).flag(flag).start();
        cluster.etcdctl(["put", "/owner", "wanted"]);
        let (place, given) = (Place::new(), cluster.member(0).client_url());
        let config = configure(&place, given);
        assert_eq!(saved_owner(&place, &config), "wanted");
        done(["save", &place.path("archive"), "--config", &config]);
        let (code, checked) = run(&["check", "--config", &config]);
        assert_eq!((code, column(&checked["members"], "endpoint")), (0, json!([given])));
        let (code, plan) = run(&["defragment", "--dry-run", "--endpoints", given]);
        assert_eq!((code, column(&plan["members"], "endpoint")), (0, json!([given])));
    }
}

#[test]
fn unusable_advertised_urls_fail_no_backup_and_raise_no_alert() {
    let (other, unused) = (another_cluster(), Sites::new(Members(1)));
    let unreachable = unused.iter().next().unwrap().client_url();
    let wrong = other.member(0).client_url();
    let members = advertising([Some(&unreachable), Some(wrong), None]);
    let urls: Vec<_> = members.iter().map(|it| it.member(0).client_url()).collect();
    members[0].etcdctl(["put", "/owner", "wanted"]);
    let place = Place::new();
    let config = configure(&place, urls[2]);
    assert_eq!(saved_owner(&place, &config), "wanted");
    done(["save", &place.path("archive"), "--config", &config]);

    let state = place.path("check.json");
    let (code, checked) =
        run(&["check", "--config", &config, "--state", &state, "--failure-threshold=1"]);
    assert_eq!((code, &checked["findings"]), (0, &json!([])));
    assert_eq!(column(&checked["members"], "unchecked"), json!([true, true, false]));
    assert_eq!(checked["next"]["decision"], "nothing");
    let text = done(["check", "--config", &config]);
    assert!(text.starts_with("not checked: m0, m1 could not be queried\n"), "{text}");
    assert!(text.contains("\npartly checked: 1 of 3") && !text.contains("\nhealthy"), "{text}");
    let (code, deep) = run(&["check", "--config", &config, "--deep"]);
    assert_eq!(code, 10);
    assert_eq!(column(&deep["findings"], "name"), json!(["Unhashed", "Unhashed"]));

    // Defragmenting one member is safe only if the others are known to be healthy.
    assert_eq!(run(&["defragment", "--dry-run", "--config", &config]).0, 4);
    let (code, plan) = run(&["defragment", "--dry-run", "--endpoints", &urls.join(",")]);
    let planned = column(&plan["members"], "endpoint");
    assert_eq!((code, planned.as_array().unwrap().len()), (0, 3));
    assert!(urls.iter().all(|url| planned.as_array().unwrap().contains(&json!(url))));

    let mut agent = Guarding::start(configure(&place, urls[0]).as_ref());
    let used = agent.wait_for(urls[2]);
    assert!(!used.contains(wrong) && !used.contains(&unreachable), "{used}");
    agent.stop();
}

#[test]
fn a_given_endpoint_of_another_cluster_is_not_read() {
    let (other, cluster) = (another_cluster(), Cluster::start(Version::LATEST, Members(3)));
    cluster.etcdctl(["put", "/owner", "wanted"]);
    let endpoints = [other.client_urls(), cluster.client_urls()].concat().join(",");
    let owner = done(["get", "live", "/owner", "--endpoints", &endpoints]);
    assert_eq!(owner.lines().last(), Some("wanted"));
    let (code, plan) = run(&["defragment", "--dry-run", "--endpoints", &endpoints]);
    assert_eq!((code, plan["members"].as_array().unwrap().len()), (0, 3));
}

#[test]
fn remembered_members_are_used_while_the_only_endpoint_is_down() {
    let cluster = Cluster::start(Version::LATEST, Members(3));
    let (place, urls) = (Place::new(), cluster.client_urls());
    let config = configure(&place, &urls[0]);
    let mut agent = Guarding::start(config.as_ref());
    let serving = |count: u32| format!("rekindle_serving_members{{cluster=\"prod\"}} {count}");
    Guarding::wait_for_metric(&agent.address(), &serving(3));
    agent.stop();

    cluster.take_down(0, Member::stop);
    cluster.etcdctl(["put", "/owner", "wanted"]);
    let mut agent = Guarding::start(config.as_ref());
    Guarding::wait_for_metric(&agent.address(), &serving(2));
    agent.wait_for("MemberUnwell m0 Down");
    wait_until_found(|| rekindle(["get", &place.path("archive"), "/owner"]));
    let printed = agent.stop();
    assert!(!printed.iter().any(|line| line.contains("NoQuorum")), "{printed:#?}");
    let (code, checked) = run(&["check", "--config", &config]);
    assert_eq!((code, column(&checked["members"], "serves")), (10, json!([false, true, true])));

    // The list belongs to the endpoints that it was obtained from.
    let state = place.path("agent/clusters/prod/health.json");
    let unused = Sites::new(Members(1));
    let elsewhere = unused.iter().next().unwrap().client_url();
    assert_eq!(run(&["check", "--config", &config, "--endpoints", &elsewhere]).0, 12);

    cluster.members().iter().for_each(Member::kill);
    let check = || run(&["check", "--config", &config, "--state", &state, "--failure-threshold=1"]);
    assert_eq!(check().0, 11);

    // Another cluster at a remembered URL is not backed up, and is no reason to advise a recovery.
    let _restored = Cluster::with(Version::LATEST).also_listen(&urls[1]).start();
    let (code, checked) = check();
    assert_eq!((code, &checked["next"]["decision"]), (12, &json!("wait")));
    assert_eq!(run(&["save", &place.path("other.db"), "--config", &config]).0, 5);

    // At the configured endpoint, another cluster takes the place of the remembered one.
    let restored = Cluster::with(Version::LATEST).also_listen(&urls[0]).start();
    restored.etcdctl(["put", "/owner", "restored"]);
    let (_, checked) = check();
    assert_eq!(
        (&checked["voters"], column(&checked["findings"], "name")),
        (&json!(1), json!(["WentBack"]))
    );
    assert_eq!(saved_owner(&place, &config), "restored");
}

/// On a kubeadm host, moving the manifest away is the way to stop a member.
#[test]
fn the_other_members_are_used_while_the_manifest_is_moved_away() {
    let cluster = Cluster::start(Version::LATEST, Members(3));
    cluster.etcdctl(["put", "/owner", "wanted"]);
    let (place, url) = (Place::new(), cluster.member(0).client_url());
    let (config, manifest) = (configure(&place, url), place.path("etcd.yaml"));
    let text = std::fs::read_to_string(&config).unwrap();
    let text = text.replace(&format!("endpoints: ['{url}']"), &format!("manifest: {manifest}"));
    std::fs::write(&config, text).unwrap();
    let command = json!(["etcd", format!("--listen-client-urls={url}")]);
    let pod = format!("kind: Pod\nspec: {{containers: [{{command: {command}}}]}}");
    std::fs::write(&manifest, pod).unwrap();
    let mut agent = Guarding::start(config.as_ref());
    let serving = |count: u32| format!("rekindle_serving_members{{cluster=\"prod\"}} {count}");
    let address = agent.address();
    Guarding::wait_for_metric(&address, &serving(3));

    std::fs::remove_file(manifest).unwrap();
    cluster.member(0).stop();
    Guarding::wait_for_metric(&address, &serving(2));
    agent.stop();
    assert_eq!(run(&["check", "--config", &config]).0, 10);
    assert_eq!(saved_owner(&place, &config), "wanted");
}

#[test]
fn one_silent_endpoint_is_no_evidence_of_a_lost_quorum() {
    let (place, unused) = (Place::new(), Sites::new(Members(1)));
    let config = configure(&place, &unused.iter().next().unwrap().client_url());
    let state = place.path("check.json");
    let (code, checked) =
        run(&["check", "--config", &config, "--state", &state, "--failure-threshold=1"]);
    assert_eq!((code, &checked["next"]["decision"]), (12, &json!("wait")));
}
