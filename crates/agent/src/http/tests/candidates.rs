//! Tests of the pages for a time that fits several restore points.

use super::{ACCESS, inside, send_request, serve_with_runner, token};
use parking_lot::Mutex;
use rekindle_config::Role;
use rekindle_os::child::ChildOutput;
use rekindle_protocol::diagnostics::{CommandFailure, PointCandidate};
use std::io;
use std::sync::Arc;

const TIME: &str = "2026-12-01T10:00:00Z";

/// Runs a command on an archive in which every point needs the cluster `a1` or `b2`.
fn run_on_two_clusters(words: &[String]) -> io::Result<ChildOutput> {
    let mut points = words.iter().filter_map(|word| word.strip_prefix("/backup@"));
    let is_chosen = |point: &&str| {
        point.starts_with("a1:") || point.starts_with("b2:") || point.contains(".base")
    };
    let Some(point) = points.find(|point| !is_chosen(point)) else { return inside::run(words) };
    let candidate = |cluster: &str| PointCandidate {
        point: format!("{cluster}:{point}"),
        description: format!("cluster <{cluster}>"),
        recommended: cluster == "b2",
    };
    let failure = CommandFailure {
        path: Some(format!("/backup@{point}").into()),
        candidates: vec![candidate("a1"), candidate("b2")],
        ..CommandFailure::new("the text for a terminal")
    };
    Ok(ChildOutput {
        code: Some(4),
        stdout: String::new(),
        failure: Some(failure),
        timed_out: false,
    })
}

/// The queries of the links to candidates.
fn links(page: &str) -> Vec<String> {
    let page = page
        .split_once("Candidates")
        .map_or("", |(_, table)| table.split("</table>").next().unwrap());
    let links = page.split("href=\"?").skip(1).filter_map(|rest| rest.split('"').next());
    links.map(|query| query.replace("&amp;", "&")).collect()
}

#[test]
fn ambiguous_time_offers_links_that_select_each_candidate() {
    let sources = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&sources);
    let run = move |words: &[String]| {
        seen.lock().extend(words.iter().filter(|word| word.starts_with("/backup@")).cloned());
        run_on_two_clusters(words)
    };
    let served = serve_with_runner(ACCESS, None, None, Arc::new(run));
    let get = |page: &str, query: &str| {
        sources.lock().clear();
        let path = format!("/clusters/prod/{page}?{query}");
        let (status, _, body) = send_request(&served, "GET", &path, &[&token(Role::View)], "");
        (status, body)
    };
    for page in ["inside", "value", "restore-plan", "points"] {
        let (_, offered) = get(page, &format!("at={TIME}&key=/registry/pods/shop/web"));
        assert!(offered.contains("cluster &lt;b2&gt; <strong>(recommended)"), "{offered}");
        assert!(!offered.contains("for a terminal"), "{offered}");
        let [_, second] = &links(&offered)[..] else { panic!("{offered}") };
        let (status, chosen) = get(page, second);
        assert!(status == 200 && links(&chosen).is_empty(), "{chosen}");
        assert!(sources.lock().contains(&format!("/backup@b2:{TIME}")), "{page}");
        // The links to other keys and versions keep the choice.
        assert!(page == "restore-plan" || chosen.contains("point=b2%3A"), "{chosen}");
    }

    // Each end of a comparison is chosen on its own.
    let from = links(&get("changes", &format!("from={TIME}")).1).remove(0);
    let to = links(&get("changes", &from).1).remove(1);
    let (_, changes) = get("changes", &to);
    assert!(changes.contains("Changed keys") && changes.contains("&lt;script&gt;"), "{changes}");
    assert_eq!(sources.lock()[..2], [format!("/backup@a1:{TIME}"), "/backup@b2:latest".to_owned()]);

    for point in ["x/../other", "other@latest"] {
        assert_eq!(get("inside", &format!("point={point}")).0, 400);
        assert!(sources.lock().is_empty(), "{point}");
    }
}
