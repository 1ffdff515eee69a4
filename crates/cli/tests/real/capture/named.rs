//! Tests of named restore points.

use crate::capture::harness::{Place, put};
use crate::harness::{done, endpoints, failed};
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Cluster, Members};

#[test]
fn no_keep_for_stops_a_prune() {
    let (cluster, place) = (Cluster::start(Version::LATEST, Members(1)), Place::new());
    let (archive, endpoints) = (place.archive(), format!("--endpoints={}", endpoints(&cluster)));
    let names = archive.join("names");
    let archive = archive.to_str().unwrap();
    let spool = format!("--spool={}/spool", place.path().display());
    let stored = |name: &str| -> serde_json::Value {
        serde_json::from_slice(&std::fs::read(names.join(name)).unwrap()).unwrap()
    };
    for flags in [
        &["--name=stored"][..],
        &["--name=huge", "--keep-for=7000000d"],
        &["--name=long", "--keep-for=2500000d"],
        &["--name=zero", "--keep-for=0"],
        &[],
    ] {
        put(&cluster, "key", flags.first().map_or("newest", |flag| &flag["--name=".len()..]));
        done([&["save", archive, &endpoints, &spool], flags].concat());
    }
    assert!(stored("huge.json").get("expires").is_none(), "earlier releases must be able to prune");
    // Earlier releases stored this for a time after the year 9999.
    let mut earlier = stored("stored.json");
    earlier["expires"] = "".into();
    std::fs::remove_file(names.join("stored.json")).unwrap();
    std::fs::write(names.join("stored.json"), earlier.to_string()).unwrap();

    done(["archive", "prune", archive, "--keep-last=1", "--pitr-window=0", "--yes"]);
    assert_eq!(place.listed()["restorePoints"].as_array().unwrap().len(), 4);
    for name in ["stored", "huge", "long"] {
        assert_eq!(done(["get", &place.at(name), "key"]).trim(), name);
    }
    done(["archive", "verify", archive]);
}

#[test]
fn prune_keeps_a_named_point_until_its_name_ends() {
    let (cluster, place) = (Cluster::start(Version::V3_6, Members(1)), Place::new());
    let (archive, endpoints) = (place.archive(), format!("--endpoints={}", endpoints(&cluster)));
    let (archive, copy) = (archive.to_str().unwrap(), format!("{}/copy", place.path().display()));
    let spool = format!("--spool={}/spool", place.path().display());
    let save = |more: &[&'static str]| [&["save", archive, &endpoints, &spool], more].concat();
    let prune = || {
        done(["archive", "prune", archive, "--keep-last=1", "--pitr-window=0", "--yes"]);
        place.listed()["restorePoints"].as_array().unwrap().len()
    };
    for name in ["--name=latest", "--name=10m", "--name=cf4dadd9dd0de35c", "--keep-for=1d"] {
        failed(2, save(&[name]));
    }
    for (value, flags) in [
        ("old", &["--name=before-upgrade"][..]),
        ("brief", &["--name=brief", "--keep-for=1ms"]),
        ("new", &[]),
    ] {
        put(&cluster, "key", value);
        done(save(flags));
    }
    assert!(failed(4, save(&["--name=before-upgrade"])).contains("archive remove-name"));
    assert_eq!(prune(), 2);
    assert_eq!(place.listed()["names"][0]["name"], "before-upgrade");
    done(["archive", "copy", archive, &copy]);
    for point in [place.at("before-upgrade"), format!("{copy}@before-upgrade")] {
        assert_eq!(done(["get", &point, "key"]).trim(), "old");
    }
    done(["archive", "verify", archive]);
    done(["archive", "remove-name", archive, "before-upgrade"]);
    failed(6, ["archive", "remove-name", archive, "before-upgrade"]);
    put(&cluster, "key", "newest");
    done(save(&["--name=before-upgrade"]));
    failed(1, ["archive", "copy", archive, &copy]);
    done(["archive", "remove-name", &copy, "before-upgrade"]);
    done(["archive", "copy", archive, &copy]);
    assert_eq!(done(["get", &format!("{copy}@before-upgrade"), "key"]).trim(), "newest");
    done(["archive", "verify", archive]);
    assert_eq!(prune(), 1);
}
