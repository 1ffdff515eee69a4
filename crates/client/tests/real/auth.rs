//! Users, passwords and tokens with real servers.

use rekindle_client::{
    Access, Client, Config, Credentials, Error, EtcdFault, Keys, Put, Range, Retry, TlsFiles,
    WatchRequest,
};
use rekindle_testkit::Version;
use rekindle_testkit::certs::{Ca, Leaf};
use rekindle_testkit::etcd::{Cluster, ROOT_PASSWORD, ROOT_USER};
use std::time::Duration;

const READER: &str = "reader";
const READERS_PASSWORD: &str = "battery-staple";

fn as_user(cluster: &Cluster, user: &str, password: &str) -> Client {
    let mut config = Config::new(cluster.client_urls());
    config.credentials = Some(Credentials::new(user, password));
    Client::new(config).expect("valid endpoints")
}

fn as_root(cluster: &Cluster) -> Client {
    as_user(cluster, ROOT_USER, ROOT_PASSWORD)
}

#[track_caller]
fn check_refused<T: std::fmt::Debug>(result: Result<T, Error>, want: EtcdFault, story: &str) {
    let error = result.expect_err(story);
    assert_eq!(error.etcd_fault(), Some(want), "{story}: {error}");
    assert_eq!(error.retry(), Retry::Never, "{story}: {error}");
    let text = format!("{error} {error:?}");
    assert!(
        ![ROOT_PASSWORD, READERS_PASSWORD].iter().any(|secret| text.contains(secret)),
        "{text}"
    );
}

/// The first error of a snapshot, which may come with its first message.
async fn snapshot(client: &Client) -> Result<usize, Error> {
    let mut stream = client.members()[0].snapshot().await?;
    let mut bytes = 0;
    while let Some(chunk) = stream.next().await? {
        bytes += chunk.blob.len();
    }
    Ok(bytes)
}

#[tokio::test]
async fn what_root_may_and_others_may_not() {
    for version in Version::ALL {
        let cluster = Cluster::with(version).auth().start();
        let root = as_root(&cluster);
        root.put(Put::new("a", "1")).await.expect("put");
        assert!(snapshot(&root).await.expect("a snapshot") > 0, "{version}");
        root.members()[0].hash_kv(0).await.expect("hash");
        if version >= Version::V3_5 {
            assert!(root.auth_status().await.expect("auth status").enabled, "{version}");
        }

        root.role_add("readers").await.expect("role add");
        root.role_grant("readers", Access::Read, Keys::prefix("a")).await.expect("grant");
        root.user_add(READER, READERS_PASSWORD).await.expect("user add");
        root.user_grant_role(READER, "readers").await.expect("grant role");
        let reader = as_user(&cluster, READER, READERS_PASSWORD);
        assert_eq!(reader.range(Range::new(Keys::one("a"))).await.expect("range").count, 1);
        let denied = EtcdFault::PermissionDenied;
        check_refused(reader.range(Range::new(Keys::all())).await, denied, "all keys");
        check_refused(reader.put(Put::new("a", "2")).await, denied, "a write");
        check_refused(snapshot(&reader).await, denied, "a snapshot");
        check_refused(reader.members()[0].hash_kv(0).await, denied, "a hash");
        check_refused(reader.watch(WatchRequest::from_revision(1)).await, denied, "a watch");

        let wrong = as_user(&cluster, ROOT_USER, "wrong");
        check_refused(
            wrong.linearizable_revision().await,
            EtcdFault::AuthFailed,
            "a wrong password",
        );
        check_refused(snapshot(&wrong).await, EtcdFault::AuthFailed, "a wrong password");
        let nobody = Client::new(Config::new(cluster.client_urls())).expect("valid endpoints");
        check_refused(nobody.linearizable_revision().await, EtcdFault::UserEmpty, "no user");
    }
}

/// A cluster was restored under the same URLs: with the token that the old one had given, etcd answered nothing until it had
/// come as far as that.
#[tokio::test]
async fn a_token_of_before_a_restore_is_given_up() {
    let mut before = Cluster::with(Version::LATEST).auth().start();
    let mut config = Config::new(before.client_urls());
    config.credentials = Some(Credentials::new(ROOT_USER, ROOT_PASSWORD));
    config.timeouts.command = Duration::from_secs(1);
    let root = as_root(&before);
    for number in 0..200 {
        root.put(Put::new("a", number.to_string())).await.expect("put");
    }
    // Its token is of now.
    let client = Client::new(config).expect("valid endpoints");
    client.linearizable_revision().await.expect("a revision");
    let impatient = as_root(&before);
    impatient.linearizable_revision().await.expect("a revision");
    let member = before.member(0);
    member.stop();
    std::fs::remove_dir_all(member.data_dir()).expect("its data");
    member.start();
    before.enable_auth();
    let mut answered = false;
    for _ in 0..3 {
        answered |= client.linearizable_revision().await.is_ok();
    }
    assert!(answered, "each call waits for what the old cluster had");

    // This caller gives up before the client's own timeout.
    let mut answered = false;
    for _ in 0..8 {
        let read = tokio::time::timeout(Duration::from_secs(1), impatient.linearizable_revision());
        answered |= matches!(read.await, Ok(Ok(_)));
    }
    assert!(answered, "the old token is still in use");
}

#[tokio::test]
async fn credentials_are_not_needed_but_do_no_harm_where_authentication_is_off() {
    for version in Version::ALL {
        let cluster = Cluster::with(version).start();
        let client = as_root(&cluster);
        client.put(Put::new("a", "1")).await.expect("put");

        // Turned on while we go on.
        client.user_add(ROOT_USER, ROOT_PASSWORD).await.expect("user add");
        let no_root = client.auth_enable().await;
        check_refused(no_root, EtcdFault::NoRoot, "root lacks its role");
        client.role_add("root").await.expect("role add");
        client.user_grant_role(ROOT_USER, "root").await.expect("grant role");
        client.auth_enable().await.expect("enable");
        client.put(Put::new("a", "2")).await.expect("a token is got when it is needed");
        client.auth_disable().await.expect("disable");
        client.put(Put::new("a", "3")).await.expect("a token does no harm");
    }
}

#[tokio::test]
async fn an_expired_token_is_renewed() {
    for version in Version::ALL {
        let cluster =
            Cluster::with(version).auth().flag("--auth-token-ttl=1").flag("--log-level=debug");
        let cluster = cluster.start();
        let client = as_root(&cluster);
        client.put(Put::new("a", "1")).await.expect("put");
        // There is no other token: the cluster was set up before authentication was on.
        cluster.member(0).wait_for_log("deleted a simple token");
        client.put(Put::new("a", "2")).await.expect("the token is renewed");
        let mut watch = client.watch(WatchRequest::from_revision(2)).await.expect("a watch");
        watch.next(Duration::from_secs(5)).await.expect("the watch has a good token");
    }
}

#[tokio::test]
async fn a_token_lost_with_its_server_is_renewed() {
    for version in Version::ALL {
        let cluster = Cluster::with(version).auth().start();
        let client = as_root(&cluster);
        client.put(Put::new("a", "1")).await.expect("put");
        // Tokens are in the server's memory only.
        cluster.member(0).kill();
        cluster.member(0).start();
        client.linearizable_revision().await.expect("connection and token are renewed");
        client.put(Put::new("a", "2")).await.expect("put");
        snapshot(&client).await.expect("a snapshot");
    }
}

#[tokio::test]
async fn a_certificate_stands_for_its_user() {
    let ca = Ca::new("etcd-ca");
    let server = ca.issue("server", &Leaf::server());
    let cluster = Cluster::with(Version::LATEST).mutual_tls(&ca, &server).auth().start();
    let client_of = |user: &str| {
        let files = ca.issue(user, &Leaf::client(user));
        let mut config = Config::new(cluster.client_urls());
        config.tls = Some(TlsFiles {
            ca_cert: Some(ca.path()),
            cert: Some(files.cert),
            key: Some(files.key),
            insecure_skip_verify: false,
        });
        Client::new(config).expect("valid files")
    };
    snapshot(&client_of(ROOT_USER)).await.expect("root may");
    let stranger = snapshot(&client_of("stranger")).await;
    check_refused(stranger, EtcdFault::UserNotFound, "no such user");
}

/// Without a token, etcd takes the user from the certificate, and denies the request.
#[tokio::test]
async fn a_client_with_a_certificate_logs_in_after_authentication_is_enabled() {
    let ca = Ca::new("etcd-ca");
    let server = ca.issue("server", &Leaf::server());
    let mut cluster = Cluster::with(Version::LATEST).mutual_tls(&ca, &server).start();
    let files = ca.issue("stranger", &Leaf::client("stranger"));
    let mut config = Config::new(cluster.client_urls());
    config.credentials = Some(Credentials::new(ROOT_USER, ROOT_PASSWORD));
    config.tls = Some(TlsFiles {
        ca_cert: Some(ca.path()),
        cert: Some(files.cert),
        key: Some(files.key),
        insecure_skip_verify: false,
    });
    let client = Client::new(config).expect("valid files");
    client.put(Put::new("a", "1")).await.expect("authentication is disabled");
    cluster.enable_auth();
    client.put(Put::new("a", "2")).await.expect("the client logs in");
}

#[tokio::test]
async fn a_changed_password_file_is_used_for_the_next_login() {
    let cluster = Cluster::with(Version::LATEST).auth().start();
    cluster.etcdctl(["user", "add", "backup:first"]);
    cluster.etcdctl(["user", "grant-role", "backup", "root"]);
    let file = cluster.sites().dir().join("password");
    std::fs::write(&file, "first\n").unwrap();
    let mut config = Config::new(cluster.client_urls());
    config.credentials =
        Some(Credentials::new("backup", "first").with_password_file(Some(file.clone())));
    let client = Client::new(config).unwrap();
    client.put(Put::new("a", "1")).await.unwrap();

    cluster.etcdctl(["user", "delete", "backup"]);
    cluster.etcdctl(["user", "add", "backup:second"]);
    cluster.etcdctl(["user", "grant-role", "backup", "root"]);
    check_refused(client.put(Put::new("a", "2")).await, EtcdFault::AuthFailed, "the old password");
    std::fs::write(&file, "second\n").unwrap();
    client.put(Put::new("a", "3")).await.unwrap();
}

/// Without a password, etcd takes the user from the certificate that opened the connection.
#[tokio::test]
async fn a_replaced_certificate_is_used_once_its_key_has_arrived() {
    let ca = Ca::new("etcd-ca");
    let server = ca.issue("server", &Leaf::server());
    let cluster = Cluster::with(Version::LATEST).mutual_tls(&ca, &server).auth().start();
    let own = ca.issue("own", &Leaf::client("unknown"));
    let renewed = ca.issue("renewed", &Leaf::client(ROOT_USER));
    let mut config = Config::new(cluster.client_urls());
    config.tls = Some(TlsFiles {
        ca_cert: Some(ca.path()),
        cert: Some(own.cert.clone()),
        key: Some(own.key.clone()),
        insecure_skip_verify: false,
    });
    let client = Client::new(config).unwrap();
    let denied = EtcdFault::PermissionDenied;
    check_refused(client.put(Put::new("a", "1")).await, denied, "the old certificate");

    std::fs::copy(&renewed.cert, &own.cert).unwrap();
    let reconnected = client.disconnected().put(Put::new("a", "2")).await;
    check_refused(reconnected, denied, "a new connection before the key has arrived");
    std::fs::copy(&renewed.key, &own.key).unwrap();
    client.put(Put::new("a", "3")).await.unwrap();
}
