//! Offers the restore points that an ambiguous time may mean as links.

use super::parts::table;
use crate::http::request::ApiRequest;
use maud::{Markup, html};
use rekindle_protocol::diagnostics::PointCandidate;

/// Links to the requested page, each with one candidate in `parameter`.
pub(super) fn candidate_links(
    request: &ApiRequest,
    parameter: &str,
    candidates: &[PointCandidate],
) -> Markup {
    let row = |candidate: &PointCandidate| {
        let mut link = form_urlencoded::Serializer::for_suffix("?".to_owned(), 1);
        link.extend_pairs(request.fields.iter().filter(|(name, _)| name != parameter));
        link.append_pair(parameter, &candidate.point);
        vec![
            html! { a href=(link.finish()) { code { (candidate.point) } } },
            html! {
                (candidate.description)
                @if candidate.recommended { " " strong { "(recommended)" } }
            },
        ]
    };
    html! {
        section .verdict .unknown {
            h2 { "Choose a restore point" }
            p { "The archive has backups of several clusters or timelines that fit this request. \
                 Check their IDs and times before you choose one." }
        }
        (table("Candidates", &["Restore point", "Contents"], candidates.iter().map(row).collect()))
    }
}
