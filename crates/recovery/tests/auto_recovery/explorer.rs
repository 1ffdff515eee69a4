//! Explores the states of the model, either breadth-first or by long random walks.

use crate::world::{Setting, World};
use std::collections::{HashSet, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};

/// Number of steps in one random walk.
const STEPS: usize = 150;

#[derive(Debug, Default)]
pub struct Found {
    /// The violated invariant, with the events that led to it.
    pub fault: Option<String>,
    pub states: usize,
    pub plans: usize,
    pub writes_after_plans: usize,
}

/// Explores at most `most` states, breadth-first.
pub fn explore(setting: &Setting, most: usize) -> Found {
    let mut found = Found::default();
    let begin = World::new(setting);
    let mut seen = HashSet::from([digest(&begin)]);
    // For each state, the index of its predecessor and the event that led to it.
    let mut all: Vec<(usize, String)> = vec![(0, "at first".to_owned())];
    let mut open = VecDeque::from([(0, begin)]);
    while let Some((place, world)) = open.pop_front() {
        found.states += 1;
        if found.states > most {
            return found;
        }
        found.plans += usize::from(world.has_plan());
        found.writes_after_plans += usize::from(world.serves_after_a_plan());
        for event in world.events(setting) {
            let mut next = world.clone();
            let done = next.apply(setting, &event);
            let done = done.and_then(|()| match found.states % 16 {
                0 => next.comes_back(setting),
                _ => Ok(()),
            });
            if let Err(fault) = done {
                found.fault = Some(format!("{fault}\n{}{event:?}", story(&all, place)));
                return found;
            }
            if seen.insert(digest(&next)) {
                all.push((place, format!("{event:?}")));
                open.push_back((all.len() - 1, next));
            }
        }
    }
    found
}

/// Runs `walks` random walks from the initial state.
pub fn wander(setting: &Setting, walks: u64) -> Found {
    let mut found = Found::default();
    for walk in 1..=walks {
        let (mut world, mut story) = (World::new(setting), String::new());
        let mut chance = walk.wrapping_mul(0x9E37_79B9_7F4A_7C15);
        for _ in 0..STEPS {
            let events = world.events(setting);
            if events.is_empty() {
                break;
            }
            // xorshift64
            chance ^= chance << 13;
            chance ^= chance >> 7;
            chance ^= chance << 17;
            // Prefer protocol steps, so that hosts make progress between faults.
            let all: Vec<_> = events.iter().collect();
            let steps: Vec<_> = events.iter().filter(|event| event.is_a_step()).collect();
            let of = if chance % 4 == 0 || steps.is_empty() { all } else { steps };
            let event = of[usize::try_from(chance >> 33).unwrap() % of.len()];
            story += &format!("{event:?}\n");
            if let Err(fault) = world.apply(setting, event) {
                return Found { fault: Some(format!("{fault}\n{story}")), ..found };
            }
            found.states += 1;
        }
        if let Err(fault) = world.comes_back(setting) {
            return Found { fault: Some(format!("{fault}\n{story}")), ..found };
        }
        found.plans += usize::from(world.has_plan());
        found.writes_after_plans += usize::from(world.serves_after_a_plan());
    }
    found
}

fn digest(world: &World) -> u64 {
    let mut hasher = DefaultHasher::new();
    world.hash(&mut hasher);
    hasher.finish()
}

fn story(all: &[(usize, String)], mut place: usize) -> String {
    let mut lines = Vec::new();
    while place > 0 {
        let (before, event) = &all[place];
        lines.push(format!("{event}\n"));
        place = *before;
    }
    lines.into_iter().rev().collect()
}
