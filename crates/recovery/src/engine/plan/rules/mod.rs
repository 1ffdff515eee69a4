//! The six rules that every plan obeys, whatever its goal. A dry run checks the same rules.

mod equal_data;
mod feasible;
mod fixed_settings;
pub(super) mod half_replaced;
mod identity;
mod newest_copy;
mod one_cluster;
mod peer_ports;
mod serving;
mod versions;
mod way_out;

use super::{Draft, Kind, Planner, Stop};

type Rule = fn(Planner<'_>, &Draft) -> Result<(), Stop>;

/// The rules by name.  The first objection is the one that the user reads.
const RULES: [(&str, Rule); 6] = [
    ("a way out", way_out::check),
    ("identity", identity::check),
    ("healthy means equal", equal_data::check),
    ("the newest copy", newest_copy::check),
    ("no second cluster", one_cluster::check),
    ("feasible to the end", feasible::check),
];

#[cfg(test)]
thread_local! {
    /// The rule without which the simulator must find a fault.
    pub(crate) static DISABLED_RULE: std::cell::Cell<&'static str> = const { std::cell::Cell::new("") };
}

#[cfg(test)]
pub(crate) fn rule_names() -> [&'static str; 6] {
    RULES.map(|(name, _)| name)
}

pub(super) fn check(planner: Planner<'_>, draft: &Draft) -> Result<(), Stop> {
    let rules = RULES.iter();
    #[cfg(test)]
    let rules = rules.filter(|(name, _)| *name != DISABLED_RULE.get());
    { rules }.try_for_each(|(_, rule)| rule(planner, draft))
}

impl Planner<'_> {
    /// Whether the members' data will certainly be replaced.
    fn restores(&self, draft: &Draft) -> bool {
        match draft.kind {
            Kind::Restore(_) => true,
            Kind::Inspect => self.survey.is_backup_chosen(self.goal),
            _ => false,
        }
    }
}
