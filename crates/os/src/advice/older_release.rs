//! Advice that another process has sent as text without parts, as older releases do.
//!
//! This is the only code that finds the structure of advice in its sentences.

use super::Advice;
use rekindle_protocol::diagnostics::Role;

/// The wording of [`super::run_again`] in those releases. It must not be reworded.
const RUN_AGAIN: &str = ". Then run this command again";

/// Reads the text of a remedy.
pub fn read(text: &str) -> Advice {
    match text.split_once(RUN_AGAIN) {
        Some((before, after)) => {
            let again = Advice::from(RUN_AGAIN).in_role(Role::RunAgain);
            Advice::from(before).then(again).then(read(after))
        }
        None => text.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_request_to_run_again_is_recognised() {
        let text = "free some space. Then run this command again. Or wait";
        assert_eq!(read(text).to_string(), text);
        assert_eq!(read(text).without_run_again().to_string(), "free some space. Or wait");
    }
}
