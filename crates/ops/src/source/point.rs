//! Parses `ARCHIVE@POINT` and the options that select a restore point.

use super::split_entry;
use crate::access::archive::{open_archive_at, try_open_archive, try_open_archive_or_snapshot};
use crate::context::Context;
use crate::error::Failure;
use crate::options::{MomentOptions, PointOptions, StorageOptions};
use crate::text::group_digits;
use crate::time::{assumed_zone, format_time, now, parse_time};
use jiff::Timestamp;
use rekindle_archive::Archive;
use rekindle_archive::format::TimelineId;
use rekindle_archive::format::header::Moment;
use rekindle_etcd::{ClusterId, Revision};
use rekindle_protocol::exit::Code;
use std::path::Path;

pub use super::resolve::ResolvedPoint;

/// A restore point, as written after the last `@` of an argument.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PointSpec {
    /// The newest restore point.
    Latest,
    /// An exact revision.
    Revision(Revision),
    /// The state at a time.
    Time(Moment),
    /// A base backup, by the last part of its object name.
    BaseName(String),
    /// A point reached from the named base backup. Useful if newer base backups are corrupt.
    FromBase(String, Box<Self>),
    /// A point within one cluster.
    InCluster(ClusterId, Box<Self>),
    /// A point within one timeline.
    InTimeline(TimelineId, Box<Self>),
}

/// Hexadecimal digits of a cluster ID. No revision has this many digits, and few IDs have fewer.
const CLUSTER_ID_DIGITS: std::ops::RangeInclusive<usize> = 14..=16;

impl PointSpec {
    /// Parses `latest`, a revision, a time (see [`parse_time`]) or a base backup's
    /// name. A cluster ID or timeline ID and a colon may precede it. An ID alone means its newest
    /// restore point.
    pub fn parse(text: &str, now: Moment) -> Result<Self, Failure> {
        if text == "latest" {
            return Ok(Self::Latest);
        }
        let id =
            u64::from_str_radix(text, 16).ok().filter(|_| CLUSTER_ID_DIGITS.contains(&text.len()));
        if let Some(cluster) = id {
            return Ok(Self::InCluster(ClusterId(cluster), Box::new(Self::Latest)));
        }
        if let Some(timeline) = TimelineId::parse(text) {
            return Ok(Self::InTimeline(timeline, Box::new(Self::Latest)));
        }
        if let Some((cluster, rest)) = text.split_once(':')
            && let Ok(cluster) = u64::from_str_radix(cluster, 16)
        {
            let point = Box::new(Self::parse(rest, now)?);
            return Ok(Self::InCluster(ClusterId(cluster), point));
        }
        if let Some((timeline, rest)) = text.split_once(':')
            && let Some(timeline) = TimelineId::parse(timeline)
        {
            return Ok(Self::InTimeline(timeline, Box::new(Self::parse(rest, now)?)));
        }
        if let Some((name, rest)) = text.split_once(".base:") {
            let name = name.rsplit('/').next().unwrap_or(name);
            return Ok(Self::FromBase(format!("{name}.base"), Box::new(Self::parse(rest, now)?)));
        }
        if text.ends_with(".base") {
            let name = text.rsplit('/').next().unwrap_or(text);
            return Ok(Self::BaseName(name.to_owned()));
        }
        // Accept revisions with commas, as they are printed.
        let shown = text.replace(',', "").parse().ok().filter(|it: &i64| group_digits(*it) == text);
        if let Some(revision) = text.parse().ok().or(shown).and_then(Revision::new) {
            return Ok(Self::Revision(revision));
        }
        let now = Timestamp::from_millisecond(now.0).unwrap_or_default();
        let time = parse_time(text, now).map_err(|failure| {
            let remedy = failure.remedy_text();
            failure.remedy(format!("{remedy}; after @ you can also give latest or a revision"))
        })?;
        Ok(Self::Time(Moment(time.as_millisecond())))
    }

    /// The restore point that the flags select, if any.
    pub fn from_options(options: &PointOptions, now: Moment) -> Result<Option<Self>, Failure> {
        let point = Self::from_moment(&options.moment, now)?;
        let Some(timeline) = &options.timeline else { return Ok(point) };
        let timeline = TimelineId::parse(timeline).ok_or_else(|| {
            Failure::usage(format!("invalid timeline ID for --timeline: {timeline}"))
                .remedy("use an ID of 32 hexadecimal digits from rekindle archive list ARCHIVE")
        })?;
        Ok(Some(Self::InTimeline(timeline, Box::new(point.unwrap_or(Self::Latest)))))
    }

    /// Replaces the point but keeps the selected cluster and timeline.
    pub(crate) fn with_point(self, point: Self) -> Self {
        match self {
            Self::InCluster(cluster, in_scope) => {
                Self::InCluster(cluster, Box::new(in_scope.with_point(point)))
            }
            Self::InTimeline(timeline, in_scope) => {
                Self::InTimeline(timeline, Box::new(in_scope.with_point(point)))
            }
            _ => point,
        }
    }

    fn from_moment(options: &MomentOptions, now: Moment) -> Result<Option<Self>, Failure> {
        let of_kind = |text: &str, want: fn(&Self) -> bool| {
            Self::parse(text, now).ok().filter(|point| want(point.unscoped()))
        };
        match options {
            MomentOptions { to_revision: Some(text), .. } => {
                let point = of_kind(text, |point| matches!(point, Self::Revision(_)));
                point.map(Some).ok_or_else(|| {
                    Failure::usage(format!("invalid revision for --to-revision: {text:?}"))
                        .remedy("use a number such as 4711; for a time, use --to-time")
                })
            }
            MomentOptions { to_time: Some(text), .. } => {
                let now = Timestamp::from_millisecond(now.0).unwrap_or_default();
                let time =
                    || parse_time(text, now).map(|it| Self::Time(Moment(it.as_millisecond())));
                of_kind(text, |point| matches!(point, Self::Time(_)))
                    .map_or_else(time, Ok)
                    .map(Some)
            }
            MomentOptions { latest, .. } => Ok(latest.then_some(Self::Latest)),
        }
    }

    /// The point without its cluster, timeline or base backup.
    pub(crate) fn unscoped(&self) -> &Self {
        match self {
            Self::InCluster(_, point) | Self::InTimeline(_, point) | Self::FromBase(_, point) => {
                point.unscoped()
            }
            point => point,
        }
    }

    /// Whether the point selects a timeline.
    pub(crate) fn selects_timeline(&self) -> bool {
        match self {
            Self::InTimeline(..) | Self::FromBase(..) => true,
            Self::InCluster(_, point) => point.selects_timeline(),
            _ => false,
        }
    }

    /// Whether the point selects one base backup by name.
    pub(crate) fn selects_base(&self) -> bool {
        match self {
            Self::FromBase(..) | Self::BaseName(_) => true,
            Self::InCluster(_, point) | Self::InTimeline(_, point) => point.selects_base(),
            _ => false,
        }
    }

    /// Adds the assumed time zone to an error about this point, if the point is a time.
    pub(crate) fn explain_time(&self, failure: Failure) -> Failure {
        match (self.unscoped(), failure.code) {
            (Self::Time(time), Code::NotFound | Code::Refused | Code::Usage) => {
                let at = Timestamp::from_millisecond(time.0).unwrap_or_default();
                failure.append(&format!(
                    "requested time: {}; {}",
                    format_time(*time),
                    assumed_zone(at)
                ))
            }
            _ => failure,
        }
    }
}

/// Parses `ARCHIVE[@POINT]`. Returns `None` if the argument does not name an archive.
pub fn parse_source(
    context: &Context,
    text: &str,
    store: &StorageOptions,
) -> Result<Option<(Archive, PointSpec)>, Failure> {
    if text == crate::ui::STANDARD_STREAM || split_entry(text).1.is_some() {
        return Ok(None);
    }
    let is_url = text.contains("://");
    // A file name may contain @. Bucket names and archive object names do not.
    if !(is_url && text.contains('@'))
        && let Some(archive) = try_open_archive_or_snapshot(context, text, store)?
    {
        return Ok(Some((archive, PointSpec::Latest)));
    }
    // An existing file with the full name takes precedence.
    let exists = || !is_url && Path::new(text).exists();
    let Some((location, point)) = text.rsplit_once('@').filter(|_| !exists()) else {
        return Ok(None);
    };
    match try_open_archive(context, location, store)? {
        Some(archive) => Ok(Some((archive, PointSpec::parse(point, now())?))),
        None if is_url => Ok(Some((open_archive_at(context, location, store)?, PointSpec::Latest))),
        None => Ok(None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_cluster_and_timeline() {
        let timeline = TimelineId([3; 16]);
        let names = |text: &str| PointSpec::parse(text, Moment(0)).unwrap().selects_timeline();
        assert!(names(&format!("0123456789abcdef:{timeline}")) && names(&timeline.to_string()));
        assert!(!names("0123456789abcdef") && !names("latest"));
    }

    /// Revisions can be pasted from `archive list`.
    #[test]
    fn parses_revision_as_listed() {
        let parsed = |text| PointSpec::parse(text, Moment(0)).ok();
        assert_eq!(parsed("1,004,711"), Revision::new(1_004_711).map(PointSpec::Revision));
        assert_eq!(parsed("47,11"), None);
    }

    #[test]
    fn parses_time_with_zone() {
        let then =
            |text: &str| match PointSpec::parse(text, Moment(0)).map(|it| it.unscoped().clone()) {
                Ok(PointSpec::Time(time)) => format_time(time),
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
        let parse = |text| PointSpec::parse(text, now).ok();
        assert_eq!(parse("latest"), Some(PointSpec::Latest));
        assert_eq!(parse("42"), Revision::new(42).map(PointSpec::Revision));
        assert_eq!(parse("10s"), Some(PointSpec::Time(Moment(990_000))));
        assert_eq!(parse("1970-01-01T00:00:02Z"), Some(PointSpec::Time(Moment(2000))));
        assert_eq!(parse("x.base"), Some(PointSpec::BaseName("x.base".to_owned())));
        let from_base = |point| Some(PointSpec::FromBase("x.base".to_owned(), Box::new(point)));
        assert_eq!(parse("a/x.base:latest"), from_base(PointSpec::Latest));
        assert_eq!(parse("x.base:10s"), from_base(PointSpec::Time(Moment(990_000))));
        for bad in ["", "-5", "newest", "0s", "-10m"] {
            assert_eq!(parse(bad), None, "{bad}");
        }
    }
}
