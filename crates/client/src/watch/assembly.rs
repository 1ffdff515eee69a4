//! Reassembles revisions that etcd has split into fragments.
//!
//! Only complete revisions are returned, and at most one incomplete revision is buffered.

use crate::proto::mvccpb::Event;

/// Buffers the events of a revision until all its fragments have arrived.
#[derive(Debug)]
pub(super) struct Assembly {
    /// The events of the last revision, if more of them may follow.
    unfinished: Vec<Event>,
    bytes: usize,
    pub(super) limit: usize,
    /// The revision after the last delivered one, or the start revision of the watch.
    pub(super) next_revision: i64,
}

/// A revision exceeds the limit.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct TooLarge {
    pub(super) revision: i64,
}

impl Assembly {
    pub(super) fn new(next_revision: i64, limit: usize) -> Self {
        Self { unfinished: Vec::new(), bytes: 0, limit, next_revision }
    }

    pub(super) fn is_unfinished(&self) -> bool {
        !self.unfinished.is_empty()
    }

    /// Adds the events of a message, and returns those of complete revisions. If the message is a
    /// fragment, its last revision may be incomplete, and is held back.
    pub(super) fn add(
        &mut self,
        events: Vec<Event>,
        fragment: bool,
    ) -> Result<Vec<Event>, TooLarge> {
        let mut ready = std::mem::take(&mut self.unfinished);
        ready.extend(events);
        let Some(last) = ready.last().map(revision) else {
            return Ok(ready);
        };
        if fragment {
            let begin = ready.partition_point(|event| revision(event) < last);
            self.unfinished = ready.split_off(begin);
        }
        self.bytes = self.unfinished.iter().map(event_bytes).sum();
        if self.bytes > self.limit {
            return Err(TooLarge { revision: last });
        }
        if let Some(last) = ready.last() {
            self.next_revision = revision(last) + 1;
        }
        Ok(ready)
    }
}

/// The revision of an event.
pub(super) fn revision(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}

fn event_bytes(event: &Event) -> usize {
    [&event.kv, &event.prev_kv].into_iter().flatten().map(|kv| kv.key.len() + kv.value.len()).sum()
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::proto::mvccpb::KeyValue;

    /// One event of ten bytes for each of these revisions.
    fn changes(revisions: &[i64]) -> Vec<Event> {
        let change = |mod_revision| Event {
            kv: Some(KeyValue {
                key: Bytes::from_static(b"key"),
                value: Bytes::from_static(b"7 bytes"),
                mod_revision,
                ..KeyValue::default()
            }),
            ..Event::default()
        };
        revisions.iter().copied().map(change).collect()
    }

    /// Adds `messages`, each given as its revisions and its fragment flag. Checks the revisions
    /// that each one returns, and the revision at which the watch would resume.
    #[track_caller]
    fn check(messages: &[(&[i64], bool)], want: &[&[i64]], next_revision: i64) {
        let mut assembly = Assembly::new(1, 1000);
        for ((revisions, fragment), want) in messages.iter().zip(want) {
            let given = assembly.add(changes(revisions), *fragment).expect("it is small");
            assert_eq!(given.iter().map(revision).collect::<Vec<_>>(), *want);
        }
        assert_eq!(assembly.next_revision, next_revision);
    }

    #[test]
    fn whole_messages_pass_through() {
        check(&[(&[2, 2, 3], false), (&[4], false)], &[&[2, 2, 3], &[4]], 5);
    }

    #[test]
    fn fragmented_revision_is_held_until_complete() {
        check(&[(&[2, 3, 3], true), (&[3], true), (&[3], false)], &[&[2], &[], &[3, 3, 3, 3]], 4);
        check(&[(&[2, 2], true), (&[2, 3], true), (&[4], false)], &[&[], &[2, 2, 2], &[3, 4]], 5);
    }

    #[test]
    fn last_revision_of_a_fragment_is_held_back() {
        // Only the next message shows whether the revision continues.
        check(&[(&[2, 3], true), (&[4], false)], &[&[2], &[3, 4]], 5);
        check(&[(&[2], true), (&[], false)], &[&[], &[2]], 3);
    }

    #[test]
    fn only_buffered_events_count_against_the_limit() {
        let mut assembly = Assembly::new(1, 25);
        assert_eq!(assembly.add(changes(&[2, 2, 2, 2]), false).map(|given| given.len()), Ok(4));
        assert_eq!(assembly.add(changes(&[3, 3, 3, 4, 4]), true).map(|given| given.len()), Ok(3));
        assert!(assembly.is_unfinished());
        assert_eq!(assembly.add(changes(&[4]), true), Err(TooLarge { revision: 4 }));
    }
}
