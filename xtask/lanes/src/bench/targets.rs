//! Compares the timed rows with their targets, so that a regression shows on the terminal.

use super::report::{mebibytes, percent};
use super::rows::Who;
use super::runner::Outcome;
use super::series::{Target, Verdict};

/// A verdict on each target of a row, and on its memory limit.
pub fn verdicts(outcome: &Outcome) -> Vec<Verdict> {
    let Some(ours) = outcome.time(|who| who == Who::Us) else { return Vec::new() };
    let peer = outcome.time(|who| who == Who::Peer);
    let verdict = |target: &Target| match *target {
        Target::FasterThanPeer(times) => {
            Some(Verdict::at_least(peer?.median() / ours.median(), times, "as fast"))
        }
        Target::TimesReference(times) => {
            let (name, series) = outcome.reference()?;
            let ratio = ours.median() / series.median();
            Some(Verdict::at_most(ratio, times, &format!("of {name}")))
        }
        Target::Seconds(most) => {
            Some(Verdict::amount(ours.median(), most, |seconds| format!("{seconds:.2} s")))
        }
        Target::Rate { bytes, least } => {
            Some(Verdict::rate(bytes as f64 / 1e9 / ours.median(), least))
        }
        Target::Revisions { count, least } => {
            Some(Verdict::each_second(count as f64 / ours.median(), least))
        }
        Target::Percent { of, part, most } => {
            let percent = percent(outcome, part, of)?;
            let mut verdict = Verdict::amount(percent, most, |percent| format!("{percent:.2} %"));
            verdict.text = format!("{part} of {of}: {}", verdict.text);
            Some(verdict)
        }
    };
    let memory = outcome.memory(Who::Us).zip(outcome.row.memory_max);
    let memory = memory.map(|(peak, most)| Verdict::amount(peak as f64, most as f64, mebibytes));
    outcome.row.targets.iter().filter_map(verdict).chain(memory).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bench::report::tests::an_outcome;

    #[test]
    fn each_target_gets_a_verdict() {
        let targets = [
            Target::FasterThanPeer(2.6),
            Target::TimesReference(1.05),
            Target::Seconds(2.0),
            Target::Rate { bytes: 2_200_000_000, least: 2.5 },
            Target::Revisions { count: 330_000, least: 500_000.0 },
            Target::Percent { of: "size", part: "newBytes", most: 3.0 },
        ];
        let verdicts = verdicts(&an_outcome("x", &targets));
        let reached: Vec<_> = verdicts.iter().map(|verdict| verdict.reached).collect();
        assert_eq!(reached, [true, false, true, false, false, true, true]);
    }
}
