//! How long the machine waits for what, and other limits of it.

use std::time::Duration;

/// Most leases of which is known that they were looked up.
pub(super) const LEASES_MAX: usize = 100_000;
/// How long a watch that fails must have lasted to be opened anew at once, at first and at most; it is waited for the rest.
pub(super) const RETRY_MIN: Duration = Duration::from_millis(200);
pub(super) const RETRY_MAX: Duration = Duration::from_secs(5);
/// So many times the revisions that a watch may begin behind are more than a blink of a busy cluster.
pub(super) const BLINK: i64 = 10;
/// How long a member may leave a question for progress without an answer.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(10);
/// After so long without a word the cluster is not followed, unless it is asked less often.
pub(super) const SILENT: Duration = Duration::from_secs(60);
/// How long a member may be behind what the cluster has agreed on.
pub(super) const LAG_MAX: Duration = Duration::from_secs(10);
/// How long a watch that begins with what is known has time to say it before it is asked how far it has come: etcd before
/// 3.4.25 and 3.5.8 answers at once, whatever it has still to say (its issue 15220).
pub(super) const FIRST_WORD: Duration = Duration::from_secs(1);
/// After so long without a word a watch is asked how far it has come: that tells a quiet cluster from a member that stands still.
pub(super) const QUIET: Duration = Duration::from_secs(1);
/// So long without a word is a stall, and for so long afterwards the watch may say what had waited.
pub(super) const STALL: Duration = Duration::from_secs(2);
/// How long an answer may take.
pub(super) const ANSWER_MAX: Duration = Duration::from_secs(30);
/// How often is asked when all is to end.
pub(super) const ASK_AT_LAST: Duration = Duration::from_millis(100);
/// How often is asked while a snapshot waits for the answer that it needs: some versions of etcd leave one out.
pub(super) const ASK_FOR_SNAPSHOT: Duration = Duration::from_millis(250);
/// How long a snapshot waits until an archive's log has come to where it is.
pub(super) const LOG_WAIT: Duration = Duration::from_secs(60);
/// How long what has come waits for the leases that it hangs on.
pub(super) const LOOK_UP_WAIT: Duration = Duration::from_secs(1);
/// After so long members are asked for their HashKV first, at most.
pub(super) const FIRST_WITNESS: Duration = Duration::from_secs(60);
/// How long is waited where they could not be asked.
pub(super) const WITNESS_RETRY: Duration = Duration::from_secs(60);
/// They are asked so seldom that it takes at most one part in so many of their time.
pub(super) const WITNESS_SHARE: u32 = 1000;
/// How long is waited for what the watch has still to say when all is to end.
pub(super) const LAST_WORDS: Duration = Duration::from_secs(2);
/// How long is waited then for an archive that was away to be reached after all.
pub(super) const LAST_TRY: Duration = Duration::from_secs(5);
/// How long is waited for archives then.
pub(super) const FAREWELL: Duration = Duration::from_secs(20);
