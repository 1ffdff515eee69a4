//! Parses and formats `ARCHIVE@POINT`, and reads the options that select a restore point.

use super::split_entry;
use crate::access::archive::{open_archive_at, try_open_archive, try_open_archive_or_snapshot};
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::options::{MomentOptions, PointOptions, StorageOptions};
use crate::runtime::text::group_digits;
use crate::runtime::time::{assumed_zone, format_time, is_time_of_day, parse_in};
use jiff::tz::TimeZone;
use jiff::{Timestamp, Zoned};
use rekindle_archive::Archive;
use rekindle_archive::format::TimelineId;
use rekindle_archive::format::header::Moment;
use rekindle_archive::points::{Position, Selector};
use rekindle_config::parse_point_name;
use rekindle_etcd::{ClusterId, Revision};
use rekindle_os::advice;
use rekindle_os::command::{Input, ShellCommand, quote_for_display};
use rekindle_protocol::exit::Code;
use std::fmt::Display;
use std::path::Path;

/// Hexadecimal digits of a cluster ID. No revision has this many digits, and few IDs have fewer.
const CLUSTER_ID_DIGITS: std::ops::RangeInclusive<usize> = 14..=16;

/// Parses the text after the `@`: `latest`, a revision, a time in this host's zone or a base
/// backup's name. A cluster ID, a timeline ID or a base backup's name and a colon may precede it. An
/// ID alone means its newest restore point.
pub fn parse_selector(text: &str, now: Moment) -> Result<Selector, Failure> {
    parse_selector_in(text, &in_local_zone(now))
}

/// Rewrites the text after an `@`, which may be a name, so that it means the same on every host and
/// at any time. Relative times count from `now`, and times without a zone are in its zone.
///
/// # Errors
/// The text is not a restore point. The result is safe to append to a location.
pub fn absolute_point(text: &str, now: &Zoned) -> Result<String, Failure> {
    if text.contains(['@', '#']) {
        let message = format!("invalid restore point {text:?}: it must not contain @ or #");
        return Err(Failure::usage(message).remedy("give only the part after the @"));
    }
    match parse_selector_in(text, now) {
        Ok(selector) => Ok(point_text(&selector)),
        Err(failure) => parse_point_name(text).map_err(|_| failure),
    }
}

fn in_local_zone(now: Moment) -> Zoned {
    Timestamp::from_millisecond(now.0).unwrap_or_default().to_zoned(TimeZone::system())
}

fn parse_selector_in(text: &str, now: &Zoned) -> Result<Selector, Failure> {
    let parse_cluster = |id| u64::from_str_radix(id, 16).ok().map(ClusterId);
    let named = |name: &str| {
        let name = name.rsplit('/').next().unwrap_or(name);
        Selector { base: Some(format!("{name}.base")), ..Position::Base.into() }
    };
    if let Some(cluster) = parse_cluster(text).filter(|_| CLUSTER_ID_DIGITS.contains(&text.len())) {
        return Ok(Selector::in_cluster(cluster, Position::Latest));
    }
    if let Some(timeline) = TimelineId::parse(text) {
        return Ok(Selector::in_timeline(timeline, Position::Latest));
    }
    if let Some((id, rest)) = text.split_once(':').filter(|_| !is_time_of_day(text)) {
        let scope = Selector {
            cluster: parse_cluster(id),
            timeline: TimelineId::parse(id),
            ..Selector::default()
        };
        if scope.has_scope() {
            return narrow(scope, parse_selector_in(rest, now)?);
        }
    }
    if let Some((name, rest)) = text.split_once(".base:") {
        return narrow(named(name), parse_selector_in(rest, now)?);
    }
    match text.strip_suffix(".base") {
        Some(name) => Ok(named(name)),
        None => parse_position(text, now).map(Selector::from),
    }
}

/// Whether `argument` ends with the restore point `latest`, as in `ARCHIVE@latest`.
pub fn names_latest(argument: &str) -> bool {
    argument.rsplit_once(['@', ':']).is_some_and(|(_, point)| is_latest(point))
}

fn is_latest(point: &str) -> bool {
    point.trim().eq_ignore_ascii_case("latest")
}

fn parse_position(text: &str, now: &Zoned) -> Result<Position, Failure> {
    if is_latest(text) {
        return Ok(Position::Latest);
    }
    // Accept revisions with commas, as they are printed.
    let ungrouped = text.replace(',', "").parse().ok();
    let ungrouped = ungrouped.filter(|number: &i64| group_digits(*number) == text);
    if let Some(revision) = text.parse().ok().or(ungrouped).and_then(Revision::new) {
        return Ok(Position::Revision(revision));
    }
    parse_time_position(text, now).map_err(|mut failure| {
        if looks_like_name(text) {
            failure.message = format!("invalid restore point {text:?}: not a time or a revision");
        }
        let remedy = failure.remedy.clone().unwrap_or_default();
        failure.remedy(remedy.then(
            "; after @ you can also give latest or a revision, or a name that archive list shows",
        ))
    })
}

/// Whether `text` was probably meant as a name, even if it is not a valid one.
fn looks_like_name(text: &str) -> bool {
    text.starts_with(char::is_alphabetic) && !text.contains([' ', ':'])
}

fn parse_time_position(text: &str, now: &Zoned) -> Result<Position, Failure> {
    Ok(Position::Time(Moment(parse_in(text, now)?.as_millisecond())))
}

/// Restricts `selector` to the cluster, timeline and base backup that `scope` names.
///
/// # Errors
/// Both name a cluster, a timeline or a base backup, and they differ.
pub(super) fn narrow(scope: Selector, selector: Selector) -> Result<Selector, Failure> {
    fn merge<T: PartialEq + Display>(
        what: &str,
        one: Option<T>,
        other: Option<T>,
    ) -> Result<Option<T>, Failure> {
        match (one, other) {
            (Some(one), Some(other)) if one != other => {
                let message =
                    format!("no restore point is in both {what} {one} and {what} {other}");
                Err(Failure::new(Code::NotFound, message).remedy(format!("name only one {what}")))
            }
            (one, other) => Ok(one.or(other)),
        }
    }
    Ok(Selector {
        cluster: merge("cluster", scope.cluster, selector.cluster)?,
        timeline: merge("timeline", scope.timeline, selector.timeline)?,
        base: merge("base backup", scope.base, selector.base)?,
        at: selector.at,
    })
}

/// The restore point that the flags select, if any.
pub fn selector_from_options(
    options: &PointOptions,
    now: Moment,
) -> Result<Option<Selector>, Failure> {
    let selector = selector_from_moment(&options.moment, now)?;
    let Some(timeline) = &options.timeline else { return Ok(selector) };
    let timeline = TimelineId::parse(timeline).ok_or_else(|| {
        let list = ShellCommand::rekindle("archive list").input(Input::ARCHIVE);
        Failure::usage(format!("invalid timeline ID for --timeline: {timeline}")).remedy(advice!(
            "use an ID of 32 hexadecimal digits from ",
            list.purpose("list the timelines")
        ))
    })?;
    narrow(Selector::in_timeline(timeline, Position::Latest), selector.unwrap_or_default())
        .map(Some)
}

fn selector_from_moment(options: &MomentOptions, now: Moment) -> Result<Option<Selector>, Failure> {
    if let Some(text) = &options.to_revision {
        return match parse_selector(text, now) {
            Ok(selector @ Selector { at: Position::Revision(_), .. }) => Ok(Some(selector)),
            _ => Err(Failure::usage(format!("invalid revision for --to-revision: {text:?}"))
                .remedy("use a number such as 4711; for a time, use --to-time")),
        };
    }
    if let Some(text) = &options.to_time {
        return match parse_selector(text, now) {
            Ok(selector @ Selector { at: Position::Time(_), .. }) => Ok(Some(selector)),
            _ => Ok(Some(parse_time_position(text, &in_local_zone(now))?.into())),
        };
    }
    Ok(options.latest.then(Selector::default))
}

/// Formats a selector as [`parse_selector`] reads it.
pub fn point_text(selector: &Selector) -> String {
    let position = match selector.at {
        Position::Base if selector.base.is_some() => None,
        Position::Latest | Position::Base => Some("latest".to_owned()),
        Position::Revision(revision) => Some(revision.to_string()),
        Position::Time(time) => Some(format_time(time)),
    };
    let cluster = selector.cluster.map(|id| id.to_string());
    let timeline = selector.timeline.map(|id| id.to_string());
    let parts = [cluster, timeline, selector.base.clone(), position];
    parts.into_iter().flatten().collect::<Vec<_>>().join(":")
}

/// Formats `ARCHIVE@POINT` as one shell word.
pub(super) fn source_argument(location: &str, selector: &Selector) -> String {
    quote_for_display(&format!("{location}@{}", point_text(selector)))
}

/// Adds the assumed time zone to an error about a selector, if it is a time.
pub(super) fn explain_time(selector: &Selector, failure: Failure) -> Failure {
    match (selector.at, failure.code) {
        (Position::Time(time), Code::NotFound | Code::Refused | Code::Usage) => {
            let zone = assumed_zone(Timestamp::from_millisecond(time.0).unwrap_or_default());
            failure.append(&format!("requested time: {}; {zone}", format_time(time)))
        }
        _ => failure,
    }
}

/// Parses `ARCHIVE[@POINT]`. Returns `None` if the argument does not name an archive.
pub fn parse_source(
    context: &Context,
    text: &str,
    store: &StorageOptions,
) -> Result<Option<(Archive, Selector)>, Failure> {
    if text == crate::runtime::ui::STANDARD_STREAM || split_entry(text).1.is_some() {
        return Ok(None);
    }
    let (is_url, store) = (text.contains("://"), &store.with_read_cache());
    // A file name may contain @. Bucket names and archive object names do not.
    if !(is_url && text.contains('@'))
        && let Some(archive) = try_open_archive_or_snapshot(context, text, store)?
    {
        return Ok(Some((archive, Selector::default())));
    }
    // An existing file with the full name takes precedence.
    let exists = || !is_url && Path::new(text).exists();
    let Some((location, point)) = text.rsplit_once('@').filter(|_| !exists()) else {
        return Ok(None);
    };
    match try_open_archive(context, location, store)? {
        Some(archive) => {
            let selector = select_in(context, &archive, point)?;
            Ok(Some((archive, selector)))
        }
        None if is_url => {
            Ok(Some((open_archive_at(context, location, store)?, Selector::default())))
        }
        None => Ok(None),
    }
}

/// Like [`parse_selector`], for the points whose meaning depends on the archive.
fn select_in(context: &Context, archive: &Archive, point: &str) -> Result<Selector, Failure> {
    // `10:20` is also revision 20 of cluster 10, if the archive has such a cluster.
    if let Some((hour, rest)) = point.split_once(':').filter(|_| is_time_of_day(point))
        && let Ok(cluster) = u64::from_str_radix(hour, 16).map(ClusterId)
        && archive.list()?.bases.iter().any(|base| base.header.facts.cluster == cluster)
    {
        return narrow(
            Selector::in_cluster(cluster, Position::Latest),
            parse_selector(rest, context.started_at())?,
        );
    }
    match parse_selector(point, context.started_at()) {
        Err(_) if looks_like_name(point) => {
            crate::source::point_names::select(context, archive, point)
        }
        parsed => parsed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_latest_in_any_spelling() {
        assert!(["/a@latest", "/a@Latest ", "s3://b@1f:LATEST"].into_iter().all(names_latest));
        assert!(!["s3://latest", "latest", "/a@latest-1"].into_iter().any(names_latest));
    }

    #[test]
    fn parses_and_formats_scopes() {
        let timeline = TimelineId([3; 16]);
        for (text, want) in [
            ("0000000000000001", "1:latest".to_owned()),
            ("0000000000000002:5", "2:5".to_owned()),
            ("2:2:5", "2:5".to_owned()),
            ("1:1970-01-01T00:00:09Z", "1:1970-01-01T00:00:09.000Z".to_owned()),
            (&timeline.to_string(), format!("{timeline}:latest")),
            (&format!("0123456789abcdef:{timeline}"), format!("123456789abcdef:{timeline}:latest")),
            ("timelines/1/bases/x.base", "x.base".to_owned()),
            ("a/x.base:latest", "x.base:latest".to_owned()),
            ("x.base:10s", "x.base:1970-01-01T00:16:30.000Z".to_owned()),
        ] {
            let selector = parse_selector(text, Moment(1_000_000)).unwrap();
            assert_eq!(point_text(&selector), want);
            assert_eq!(parse_selector(&want, Moment(0)), Ok(selector));
        }
    }

    #[test]
    fn an_absolute_point_depends_on_no_clock_and_names_no_location() {
        let now: Zoned = "2026-07-20T14:00[Europe/Berlin]".parse().unwrap();
        for (text, want) in [
            ("before-1.34", "before-1.34"),
            ("4,711", "4711"),
            ("10:00", "2026-07-20T08:00:00.000Z"),
            ("a1:9:30:15", "a1:2026-07-20T07:30:15.000Z"),
            ("Jul 19 12:00:00", "2026-07-19T10:00:00.000Z"),
            ("a1:10 minutes ago", "a1:2026-07-20T11:50:00.000Z"),
            ("x.base:today 09:30", "x.base:2026-07-20T07:30:00.000Z"),
            ("../../other/x.base", "x.base"),
        ] {
            assert_eq!(absolute_point(text, &now).unwrap(), want);
            assert_eq!(absolute_point(want, &Zoned::default()).unwrap(), want);
        }
        for text in ["", "../other", "-other@5", "x@y.base", "x#y.base", "$(NAME)", "14:01"] {
            assert_eq!(absolute_point(text, &now).unwrap_err().code, Code::Usage, "{text}");
        }
    }

    #[test]
    fn contradicting_scopes_select_nothing() {
        let timelines = format!("{}:{}", TimelineId([3; 16]), TimelineId([4; 16]));
        for text in ["a1:b2:5", &timelines, "x.base:y.base"] {
            let failure = parse_selector(text, Moment(0)).unwrap_err();
            assert_eq!(failure.code, Code::NotFound, "{text}");
        }
    }

    /// Revisions can be pasted from `archive list`.
    #[test]
    fn parses_revision_as_listed() {
        let parsed = |text| parse_position(text, &Zoned::default()).ok();
        assert_eq!(parsed("1,004,711"), Revision::new(1_004_711).map(Position::Revision));
        assert_eq!(parsed("47,11"), None);
    }

    #[test]
    fn parses_time_with_zone() {
        let then = |text: &str| match parse_selector(text, Moment(0)).map(|selector| selector.at) {
            Ok(Position::Time(time)) => format_time(time),
            other => format!("{other:?}"),
        };
        let noon = format_time(Moment(
            "2026-07-20T12:00:00Z".parse::<Timestamp>().unwrap().as_millisecond(),
        ));
        for text in
            ["14:00:00+02:00", "14:00[Europe/Berlin]", "14:00+02:00[Europe/Berlin]", "12:00Z"]
        {
            assert_eq!(then(&format!("2026-07-20T{text}")), noon, "{text}");
        }
    }

    #[test]
    fn points_in_time() {
        let now = Moment(1_000_000);
        let parse = |text| parse_selector(text, now).ok().map(|selector| selector.at);
        assert_eq!(parse("latest"), Some(Position::Latest));
        assert_eq!(parse("Latest"), Some(Position::Latest));
        assert_eq!(parse("42"), Revision::new(42).map(Position::Revision));
        assert_eq!(parse("10s"), Some(Position::Time(Moment(990_000))));
        assert_eq!(parse("1970-01-01T00:00:02Z"), Some(Position::Time(Moment(2000))));
        assert_eq!(parse("x.base"), Some(Position::Base));
        for bad in ["", "-5", "newest", "0s", "-10m"] {
            assert_eq!(parse(bad), None, "{bad}");
        }
    }
}
