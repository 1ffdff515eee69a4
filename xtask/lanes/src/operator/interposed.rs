//! A proxy between the operator and the API server. It kills the operator at a given call, either before forwarding the
//! request or when the response arrives.

use std::ffi::OsString;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::{Child, Command, ExitCode, exit};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use std::{io, thread};

use anyhow::{Context, Result, bail};

/// The addresses of this proxy and of `kubectl proxy`.
pub const HERE: &str = "127.0.0.1:8002";
pub const API: &str = "127.0.0.1:8001";
/// Exit code that means the proxy killed the operator.
pub const ENDED: u8 = 7;
const LOOKS_EVERY: Duration = Duration::from_millis(50);
const METHODS: [&[u8]; 5] = [b"GET /", b"POST /", b"PUT /", b"PATCH /", b"DELETE /"];

struct Ending {
    /// Number of the call at which the operator is killed.
    at: usize,
    /// Whether to kill the operator when the response arrives, rather than before forwarding the request.
    answered: bool,
    seen: AtomicUsize,
    operator: Mutex<Child>,
}

impl Ending {
    fn end(&self) -> ! {
        let mut operator = self.operator.lock().unwrap_or_else(PoisonError::into_inner);
        let _ = operator.kill();
        let _ = operator.wait();
        exit(ENDED.into())
    }

    /// Counts a request if `bytes` start one, and returns whether it is the call to kill the operator at.
    fn is_it(&self, bytes: &[u8]) -> bool {
        METHODS.iter().any(|method| bytes.starts_with(method))
            && self.seen.fetch_add(1, Ordering::SeqCst) + 1 == self.at
    }
}

/// `NUMBER before|after STOP PROGRAM...`: runs the program until API call NUMBER, or until the file STOP exists.
pub fn run(mut words: impl Iterator<Item = OsString>) -> Result<ExitCode> {
    let mut word = || words.next().context("NUMBER before|after STOP PROGRAM...");
    let at = word()?.to_string_lossy().parse().context("invalid call number")?;
    let answered = word()? == "after";
    let stop = PathBuf::from(word()?);
    let program = word()?;
    let listener = TcpListener::bind(HERE).with_context(|| format!("listening at {HERE}"))?;
    let operator =
        Mutex::new(Command::new(program).args(words).spawn().context("cannot start the operator")?);
    let ending = Arc::new(Ending { at, answered, seen: AtomicUsize::new(0), operator });
    let of_calls = Arc::clone(&ending);
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let ending = Arc::clone(&of_calls);
            thread::spawn(move || pass_on(stream, &ending));
        }
    });
    while !stop.exists() {
        let mut operator = ending.operator.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(status) = operator.try_wait()? {
            bail!("the operator exited unexpectedly: {status}");
        }
        drop(operator);
        thread::sleep(LOOKS_EVERY);
    }
    let mut operator = ending.operator.lock().unwrap_or_else(PoisonError::into_inner);
    operator.kill()?;
    operator.wait()?;
    println!("{}", ending.seen.load(Ordering::SeqCst));
    Ok(ExitCode::SUCCESS)
}

fn pass_on(mut client: TcpStream, ending: &Arc<Ending>) -> io::Result<()> {
    let mut server = TcpStream::connect(API)?;
    let (mut answers, mut back) = (server.try_clone()?, client.try_clone()?);
    let ends_then = Arc::new(AtomicBool::new(false));
    let (ends, of_answers) = (Arc::clone(&ends_then), Arc::clone(ending));
    thread::spawn(move || -> io::Result<()> {
        let mut buffer = vec![0; 64 << 10];
        loop {
            let length = answers.read(&mut buffer)?;
            if ends.load(Ordering::SeqCst) {
                of_answers.end();
            }
            if length == 0 {
                return back.shutdown(std::net::Shutdown::Both);
            }
            back.write_all(&buffer[..length])?;
        }
    });
    let mut buffer = vec![0; 64 << 10];
    loop {
        let length = client.read(&mut buffer)?;
        if length == 0 {
            return server.shutdown(std::net::Shutdown::Both);
        }
        if ending.is_it(&buffer[..length]) {
            if !ending.answered {
                ending.end();
            }
            ends_then.store(true, Ordering::SeqCst);
        }
        server.write_all(&buffer[..length])?;
    }
}
