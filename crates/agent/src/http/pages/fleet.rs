//! The start page, which lists all clusters with the most critical first.

use super::super::Server;
use super::parts::{age, alert_list, capitalize, status_class, table};
use super::{Page, Part};
use crate::http::request::ApiRequest;
use crate::http::response::Reply;
use crate::monitor::causes::group_by_cause;
use crate::monitor::overview::{ClusterView, How, Standing, headline};
use crate::state::alert::Alarm;
use maud::{Markup, html};
use rekindle_os::text::truncate;

/// Maximum length of a message in the table. The cluster's own page shows it in full.
const MESSAGE_CHARS_MAX: usize = 90;

/// Renders the list of clusters, or redirects to the cluster if there is only one.
pub(in super::super) fn index(server: &Server, request: &ApiRequest) -> Result<Page, Reply> {
    let views = server.clusters(request);
    let is_remote = server.settings.remote_agents.is_some();
    if let [only] = &*views
        && !is_remote
    {
        return Err(Reply::redirect(&format!("/clusters/{}", only.name)));
    }
    let own: Vec<_> = server.alerts().into_iter().filter(Alarm::is_about_agent).collect();
    let parts = vec![
        Part { id: "agent", html: alert_list(&own, request.rendered_at) },
        Part { id: "summary", html: summary(&views, is_remote) },
        Part { id: "clusters", html: clusters(&views, request) },
    ];
    Ok(Page { title: "All clusters".to_owned(), tab: None, parts })
}

fn summary(views: &[ClusterView], is_remote: bool) -> Markup {
    let count = |standing| views.iter().filter(|view| view.standing == standing).count();
    let worst = views.first().map_or(Standing::Begins, |view| view.standing);
    let standings: Vec<_> = views.iter().map(|view| view.standing).collect();
    html! {
        section .verdict .(status_class(worst)) {
            h1 { (headline(&standings)) }
            @if !views.is_empty() {
                ul .counts {
                    @for standing in Standing::ALL { @if count(standing) > 0 {
                        li .(status_class(standing)) { strong { (count(standing)) } " " (standing.label()) }
                    } }
                }
            } @else if is_remote {
                p { "To back up a cluster, create an " code { "EtcdBackupConfiguration" } ". Clusters that another operator \
                                                                                           manages are shown on that operator's \
                                                                                           dashboard." }
            } @else {
                p { "Add clusters to the configuration. " code { "rekindle agent --reference" } " describes all settings." }
            }
        }
    }
}

fn clusters(views: &[ClusterView], request: &ApiRequest) -> Markup {
    if views.is_empty() {
        return html! {};
    }
    let head = [
        "Cluster",
        "Status",
        "Newest restore point",
        "Last verified",
        "Estimated restore time",
        "Problems",
    ];
    let row = |view: &ClusterView| {
        let drawn = request.rendered_at;
        let proof = view.proofs.iter().find(|proof| proof.how <= How::Read);
        vec![
            html! { a .name href={ "/clusters/" (view.name) } { (view.name) } },
            html! { span .state .(status_class(view.standing)) { (view.standing.label()) } },
            html! { @match &view.newest { Some(newest) => (age(newest.at, drawn)), None => strong { "none" } } },
            html! { @match proof { Some(proof) => (age(proof.at, drawn)), None => "not checked" } },
            html! { @match view.restore_seconds { Some(time) => { (format!("{time:.1} s")) }, None => "–" } },
            html! {
                @match &*group_by_cause(&view.alarms) {
                    [] if !view.protection.is_protected => (truncate(no_backup_reason(view), MESSAGE_CHARS_MAX)),
                    [] => span .quiet { "none" },
                    [first, others @ ..] => {
                        (capitalize(&truncate(&first.summary(), MESSAGE_CHARS_MAX)))
                        @if !others.is_empty() { span .quiet { " and " (others.len()) " more" } }
                    }
                }
            },
        ]
    };
    table("Clusters, most critical first", &head, views.iter().map(row).collect())
}

/// Returns the reason why the cluster is not protected.
fn no_backup_reason(view: &ClusterView) -> &str {
    let failure = view.destinations.iter().find_map(|it| it.failure.as_deref());
    failure.unwrap_or(&view.verdict)
}
