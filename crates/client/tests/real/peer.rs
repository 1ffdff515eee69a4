//! Who serves at a peer URL.

use std::net::TcpListener;
use std::time::{Duration, Instant};

use rekindle_client::{
    AtPeerUrl, Client, Config, Error, Timeouts, TlsFiles, at_peer_url, is_starting,
};
use rekindle_testkit::Version;
use rekindle_testkit::certs::{Ca, Leaf};
use rekindle_testkit::etcd::{Cluster, Members, Sites};

async fn ask(url: &str, identity: TlsFiles) -> AtPeerUrl {
    // Long enough for a busy machine where an answer comes, short where none does.
    let timeouts = Timeouts { command: Duration::from_secs(20), ..Timeouts::default() };
    at_peer_url(url, identity, &timeouts).await.expect("a valid URL")
}

/// The cluster's one member, which has started.
async fn serving(cluster: &Cluster) -> AtPeerUrl {
    let client = Client::new(Config::new(cluster.client_urls())).expect("valid endpoints");
    let header = client.members()[0].status().await.expect("status").header;
    AtPeerUrl::Cluster { id: header.cluster_id, started: vec![header.member_id] }
}

#[tokio::test]
async fn a_member_of_every_version_names_its_cluster() {
    for version in Version::ALL {
        let cluster = Cluster::start(version, Members(1));
        let found = ask(cluster.member(0).peer_url(), TlsFiles::default()).await;
        assert_eq!(found, serving(&cluster).await, "{version}");
    }
}

#[tokio::test]
async fn a_member_whose_peers_need_certificates() {
    let ca = Ca::new("peer-ca");
    let files = ca.issue("peer", &Leaf::server());
    for version in Version::ALL {
        let sites = Sites::new(Members(1));
        let url = sites.iter().next().expect("one site").peer_url().replace("http:", "https:");
        let cluster = Cluster::with(version)
            .on(sites)
            .flag(format!("--listen-peer-urls={url}"))
            .flag(format!("--initial-advertise-peer-urls={url}"))
            .flag(format!("--initial-cluster=m0={url}"))
            .flag(format!("--peer-cert-file={}", files.cert.display()))
            .flag(format!("--peer-key-file={}", files.key.display()))
            .flag(format!("--peer-trusted-ca-file={}", ca.path().display()))
            .flag("--peer-client-cert-auth")
            .start();
        let (cert, key) = (Some(files.cert.clone()), Some(files.key.clone()));
        let identity = TlsFiles { cert, key, ..TlsFiles::default() };
        let found = ask(&url, identity).await;
        assert_eq!(found, serving(&cluster).await, "{version}");

        let AtPeerUrl::Unknown(why) = ask(&url, TlsFiles::default()).await else {
            panic!("{version}: without a certificate nothing is answered")
        };
        assert!(why.contains("client certificate"), "{version}: {why}");
    }
}

#[tokio::test]
async fn what_is_no_member_is_told_from_nobody() {
    let sites = Sites::new(Members(1));
    let silent = sites.iter().next().expect("one site").peer_url();
    assert_eq!(ask(&silent, TlsFiles::default()).await, AtPeerUrl::Unreachable);

    let mute = TcpListener::bind("127.0.0.1:0").expect("a port");
    let url = format!("http://{}", mute.local_addr().expect("an address"));
    let timeouts = Timeouts { command: Duration::from_millis(100), ..Timeouts::default() };
    let found = at_peer_url(&url, TlsFiles::default(), &timeouts).await.expect("a valid URL");
    assert_eq!(found, AtPeerUrl::Unknown("the request timed out after 100ms".to_owned()));

    // The port for clients is a mistake that is easily made.
    let cluster = Cluster::start(Version::LATEST, Members(1));
    let AtPeerUrl::Unknown(why) = ask(cluster.member(0).client_url(), TlsFiles::default()).await
    else {
        panic!("clients are not told the cluster's id")
    };
    assert_eq!(why, "the server returned HTTP 404 Not Found without an etcd cluster ID");
    let error = at_peer_url("ftp://h:1", TlsFiles::default(), &timeouts).await.unwrap_err();
    assert!(matches!(error, Error::Endpoint { .. }), "{error}");
}

/// With certificates for clients and peers, as on kubeadm. The probe has neither.
#[tokio::test]
async fn a_member_that_waits_for_its_first_quorum_is_told_from_a_stalled_one() {
    let ca = Ca::new("ca");
    let files = ca.issue("member", &Leaf::server());
    for version in Version::ALL {
        let sites = Sites::new(Members(2));
        let urls: Vec<_> =
            sites.iter().map(|it| it.peer_url().replace("http:", "https:")).collect();
        let cluster = Cluster::with(version)
            .on(sites)
            .only_first(1)
            .mutual_tls(&ca, &files)
            .flag(format!("--listen-peer-urls={}", urls[0]))
            .flag(format!("--initial-advertise-peer-urls={}", urls[0]))
            .flag(format!("--initial-cluster=m0={}", urls[0]))
            .flag(format!("--peer-cert-file={}", files.cert.display()))
            .flag(format!("--peer-key-file={}", files.key.display()))
            .flag(format!("--peer-trusted-ca-file={}", ca.path().display()))
            .flag("--peer-client-cert-auth")
            .start();
        let member = cluster.member(0);
        let client_urls = [member.client_url().to_owned()];
        let probe = async || is_starting(&urls[..1], &client_urls, &TlsFiles::default()).await;
        assert!(!probe().await, "{version} serves");
        member.freeze();
        assert!(!probe().await, "{version} is stalled");
        member.thaw();
        // The second voter never starts.
        cluster.etcdctl(["member", "add", "m1", "--peer-urls", &urls[1]]);
        assert!(!probe().await, "{version} has lost its quorum");
        // A killed member may not have saved that the new voter is committed, and would elect itself.
        member.stop();
        assert!(!probe().await, "{version} is stopped");
        member.start_unready();
        let deadline = Instant::now() + Duration::from_secs(60);
        while !probe().await {
            assert!(rekindle_testkit::poll_again(deadline), "{version}: {}", member.log());
        }
    }
}
