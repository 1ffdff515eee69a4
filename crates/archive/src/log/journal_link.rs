//! What a journal records about the timelines of an archive.
//!
//! A link may be from the past, like everything on a host. It therefore never shows by itself that
//! the journal continues a timeline.

use crate::format::TimelineId;
use rekindle_etcd::Revision;
use std::fmt;
use std::path::Path;

/// The timelines of one archive that a journal's changes were written to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ArchiveLink {
    /// The timeline to which this host has written them.
    pub writer: Option<WriterLink>,
    /// The first timeline to which another host has written the same changes.
    pub standby: Option<TimelineId>,
}

impl ArchiveLink {
    /// The timeline that this host has written, or else the one for which it has stood by.
    pub(super) fn timeline(self) -> Option<TimelineId> {
        self.writer.map(|link| link.timeline).or(self.standby)
    }

    /// The writer's link, if it is to `timeline`.
    pub fn writer_of(self, timeline: TimelineId) -> Option<WriterLink> {
        self.writer.filter(|link| link.timeline == timeline)
    }

    /// Whether this host has written `timeline`, or has stood by for it.
    pub(super) fn names(self, timeline: TimelineId) -> bool {
        self.writer_of(timeline).is_some() || self.standby == Some(timeline)
    }
}

/// The timeline to which this host has written a journal's changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriterLink {
    /// The timeline.
    pub timeline: TimelineId,
    /// The last revision to write to the timeline, if later ones may belong to another history.
    pub until: Option<Revision>,
    /// A revision up to which the timeline was seen to have the journal's history. This stays true
    /// if the host returns to an earlier state, because a timeline only grows.
    pub common: Option<Revision>,
}

impl WriterLink {
    /// Reads a link's file. Its first line has the timeline and `until`, its second line `common`.
    pub(super) fn read(path: &Path) -> Option<Self> {
        let text = std::fs::read_to_string(path).ok()?;
        let revision = |word: Option<&str>| match word {
            Some(word) => Revision::new(word.parse().ok()?).map(Some),
            None => Some(None),
        };
        let mut lines = text.lines();
        let mut words = lines.next()?.split_whitespace();
        Some(Self {
            timeline: TimelineId::parse(words.next()?)?,
            until: revision(words.next())?,
            common: revision(lines.next())?,
        })
    }
}

impl fmt::Display for WriterLink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.until {
            Some(until) => writeln!(f, "{} {until}", self.timeline)?,
            None => writeln!(f, "{}", self.timeline)?,
        }
        self.common.map_or(Ok(()), |common| writeln!(f, "{common}"))
    }
}
