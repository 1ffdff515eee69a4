//! Full-screen mode for `top`. The terminal is restored when [`Screen`] is dropped.

use crate::output::print_verbatim;
use rekindle_ops::runtime::error::Failure;
use rekindle_protocol::exit::Code;
use rustix::process::getpgrp;
use rustix::termios::{
    LocalModes, OptionalActions, SpecialCodeIndex, Termios, tcgetattr, tcgetpgrp, tcsetattr,
};
use signal_hook::consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM};
use std::io::{Read, stdin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Switches to the alternate screen and hides the cursor.
const ENTER: &str = "\x1b[?1049h\x1b[?25l";
/// Undoes [`ENTER`].
const LEAVE: &str = "\x1b[?25h\x1b[?1049l";
/// Keys that quit: q, Q, Ctrl-C, Ctrl-D and Ctrl-\.
const QUIT_KEYS: &[u8] = b"qQ\x03\x04\x1c";

/// A flag that termination signals set. Unlike [`crate::terminal::stop_flag`], a second signal does
/// not exit at once, which would leave the terminal in full-screen mode.
pub(crate) fn quit_flag() -> Result<Arc<AtomicBool>, Failure> {
    let quit = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM, SIGHUP, SIGQUIT] {
        signal_hook::flag::register(signal, Arc::clone(&quit)).map_err(|error| {
            Failure::new(Code::Failed, format!("cannot install a signal handler: {error}"))
        })?;
    }
    Ok(quit)
}

/// The terminal in full-screen mode.
pub(crate) struct Screen {
    /// Original settings of standard input, if they were changed.
    original: Option<Termios>,
}

impl Screen {
    /// Enters full-screen mode, and sets `quit` when the user presses a quit key.
    pub(crate) fn enter(quit: Arc<AtomicBool>) -> Result<Self, Failure> {
        let screen = Self { original: unbuffer_keys() };
        if screen.original.is_some() {
            std::thread::spawn(move || {
                // The end of input means that the terminal is gone, so it quits too.
                let mut keys = stdin().lock().bytes().map_while(Result::ok);
                let _ = keys.find(|key| QUIT_KEYS.contains(key));
                quit.store(true, Ordering::Relaxed);
            });
        }
        print_verbatim(ENTER)?;
        Ok(screen)
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        let _ = print_verbatim(LEAVE);
        if let Some(original) = &self.original {
            let _ = tcsetattr(stdin(), OptionalActions::Flush, original);
        }
    }
}

/// Makes single key presses readable, and returns the previous settings. Returns `None` if standard
/// input is not a terminal, or if the process is in the background, where the change would stop it.
fn unbuffer_keys() -> Option<Termios> {
    tcgetpgrp(stdin()).ok().filter(|foreground| *foreground == getpgrp())?;
    let original = tcgetattr(stdin()).ok()?;
    let mut settings = original.clone();
    // Without ISIG, Ctrl-Z cannot suspend the process while the screen is switched.
    settings.local_modes -= LocalModes::ICANON | LocalModes::ECHO | LocalModes::ISIG;
    settings.special_codes[SpecialCodeIndex::VMIN] = 1;
    settings.special_codes[SpecialCodeIndex::VTIME] = 0;
    tcsetattr(stdin(), OptionalActions::Now, &settings).ok()?;
    Some(original)
}
