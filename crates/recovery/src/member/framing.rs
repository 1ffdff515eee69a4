//! Lets a step's output survive ssh. A login script may print text around it, and a host that loses
//! power closes no connection.
//!
//! A host that a coordinator calls prints [`HEARTBEAT`] to standard error. It sends a database as [`MAGIC`]
//! followed by frames.
//! A frame is a big-endian 32-bit length and that many bytes. An empty frame ends the data.

use serde::de::DeserializeOwned;
use std::io::{self, BufRead, Read, Write};
use std::time::Duration;

/// The line that shows that a step is still running.
pub const HEARTBEAT: &str = r#"{"rekindle":"heartbeat"}"#;
/// Interval between two heartbeats.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(3);
/// Precedes the first frame.
const MAGIC: &[u8] = b"\0rekindle frames 1\n";
/// Maximum number of bytes that may precede [`MAGIC`].
const GREETING_BYTES_MAX: u64 = 1 << 20;

/// Maximum number of bytes that a reader holds at a time.
const PART_BYTES: usize = 256 << 10;

/// Writes each buffer as one frame.
pub(super) struct FrameWriter<W>(W);

impl<W: Write> FrameWriter<W> {
    pub(super) fn start(mut output: W) -> io::Result<Self> {
        output.write_all(MAGIC)?;
        Ok(Self(output))
    }

    /// Marks the data as complete, and returns the output.
    pub(super) fn finish(mut self) -> io::Result<W> {
        self.0.write_all(&0_u32.to_be_bytes())?;
        self.0.flush().map(|()| self.0)
    }
}

impl<W: Write> Write for FrameWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let length = u32::try_from(bytes.len()).map_err(io::Error::other)?;
        if length > 0 {
            self.0.write_all(&length.to_be_bytes())?;
            self.0.write_all(bytes)?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// Copies the framed data, and discards the text around it.
pub(crate) fn copy_frames(mut input: impl BufRead, output: &mut impl Write) -> io::Result<()> {
    read_frames(&mut input, |error| error, |part| output.write_all(part))?;
    io::copy(&mut input, &mut io::sink()).map(drop)
}

/// `data` as one frame.
pub(crate) fn framed(data: &[u8]) -> io::Result<Vec<u8>> {
    let mut frames = FrameWriter::start(Vec::new())?;
    frames.write_all(data)?;
    frames.finish()
}

/// Sends the next framed data of `input` back.
pub(super) fn echo(input: impl Read, output: impl Write) -> io::Result<()> {
    let mut frames = FrameWriter::start(output)?;
    read_frames(&mut io::BufReader::new(input), |error| error, |part| frames.write_all(part))?;
    frames.finish().map(drop)
}

/// Passes the next framed data to `take`, in parts. `cut` converts an error of the input.
pub(super) fn read_frames<E>(
    input: &mut impl BufRead,
    cut: impl Fn(io::Error) -> E,
    mut take: impl FnMut(&[u8]) -> Result<(), E>,
) -> Result<(), E> {
    let incomplete = || {
        io::Error::new(io::ErrorKind::UnexpectedEof, "only part of the transferred data arrived")
    };
    let mut greeting = Vec::new();
    let mut start = input.by_ref().take(GREETING_BYTES_MAX);
    while !greeting.ends_with(MAGIC) {
        if start.read_until(b'\n', &mut greeting).map_err(&cut)? == 0 {
            return Err(cut(incomplete()));
        }
    }
    let mut read = |bytes: &mut [u8]| {
        input.read_exact(bytes).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => cut(incomplete()),
            _ => cut(error),
        })
    };
    let (mut length, mut buffer) = ([0; 4], vec![0; PART_BYTES]);
    loop {
        read(&mut length)?;
        let mut left = u32::from_be_bytes(length) as usize;
        if left == 0 {
            return Ok(());
        }
        while left > 0 {
            let part = &mut buffer[..left.min(PART_BYTES)];
            read(part)?;
            take(part)?;
            left -= part.len();
        }
    }
}

/// Parses a step's reply, which is the last JSON object or array of its type that ends a line.
pub(crate) fn parse_reply<T: DeserializeOwned>(printed: &[u8]) -> serde_json::Result<T> {
    let mut lines = printed.trim_ascii_end().rsplit(|byte| *byte == b'\n');
    let parse_line = |line: &[u8]| {
        let mut starts = (0..line.len()).filter(|at| matches!(line[*at], b'{' | b'['));
        starts.find_map(|at| serde_json::from_slice(&line[at..]).ok())
    };
    match lines.clone().find_map(parse_line) {
        Some(reply) => Ok(reply),
        None => serde_json::from_slice(lines.next().unwrap_or_default()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn framed(parts: &[&[u8]]) -> Vec<u8> {
        let mut stream = Vec::new();
        let mut writer = FrameWriter::start(&mut stream).unwrap();
        for part in parts {
            writer.write_all(part).unwrap();
        }
        writer.finish().unwrap();
        stream
    }

    #[test]
    fn text_around_the_data_is_discarded() {
        let parts = [b"one\n", MAGIC, b"", &[0; 5]];
        for greeting in ["", "Welcome\n", "Welcome\nno line break"] {
            let stream = [greeting.as_bytes(), &framed(&parts), b"Goodbye\n"].concat();
            let mut copied = Vec::new();
            copy_frames(&stream[..], &mut copied).unwrap();
            assert_eq!(copied, parts.concat());
        }
    }

    #[test]
    fn a_cut_stream_is_an_error() {
        let stream = framed(&[b"one", b"two"]);
        for length in 0..stream.len() {
            assert!(copy_frames(&stream[..length], &mut Vec::new()).is_err(), "{length}");
        }
    }

    #[test]
    fn text_around_a_reply_is_ignored() {
        for printed in ["[1]\n", "Welcome\n[1]\n", "[m2] {motd}[1]\nGoodbye [root]\n"] {
            assert_eq!(parse_reply::<Vec<u8>>(printed.as_bytes()).unwrap(), [1], "{printed}");
        }
        assert!(parse_reply::<Vec<u8>>(b"Welcome\n").is_err());
    }
}
