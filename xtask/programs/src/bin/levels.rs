//! Measures zstd levels on records, in the blocks that packs consist of.
//!
//! `cargo run --release -p xtask-programs --bin levels -- FILE LEVEL...`
//!
//! `FILE` is a snapshot or, if its name ends in `.records`, the output of the client's `kubernetes`
//! example. A level is a zstd level, or `dense` for the settings of merged segments. Each level
//! gets one output line: the single-thread compression speed (with digest and filter, as in a save)
//! and decompression speed in MB/s, the compression ratio, and the total bytes.

use rekindle_archive::format::block::{BlockSettings, Builder, RawBlock};
use rekindle_bolt::{Halt, Pair, ReadAt, Visit, check};
use rekindle_etcd::{Backend, RecordKey, Revision, read_record, schema};
use std::error::Error;
use std::fs::File;
use std::io::{self, BufReader, Read};
use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};

type Failure = Box<dyn Error>;

fn main() -> Result<(), Failure> {
    let mut args = std::env::args().skip(1);
    let file = args.next().ok_or("usage: levels FILE LEVEL...")?;
    let levels = args.map(Level::new).collect::<Result<_, Failure>>();
    let mut blocks = Blocks { levels: levels?, in_records: false };
    match file.ends_with(".records") {
        true => blocks.read_records(&File::open(&file)?)?,
        false => blocks.read_snapshot(Snapshot(File::open(&file)?))?,
    }
    for level in &mut blocks.levels {
        level.measure_block()?;
        println!("{}", level.line());
    }
    Ok(())
}

/// The settings and measurements of one level.
struct Level {
    name: String,
    settings: BlockSettings,
    block: Builder,
    raw: usize,
    stored: usize,
    compressing: Duration,
    decompressing: Duration,
}

impl Level {
    fn new(name: String) -> Result<Self, Failure> {
        let settings = match &*name {
            "dense" => BlockSettings::DENSE,
            level => BlockSettings { level: level.parse()?, ..BlockSettings::FAST },
        };
        let (compressing, decompressing) = (Duration::ZERO, Duration::ZERO);
        let (block, raw, stored) = (Builder::default(), 0, 0);
        Ok(Self { name, settings, block, raw, stored, compressing, decompressing })
    }

    fn add(&mut self, key: RecordKey, value: &[u8], name: &[u8]) -> Result<(), Failure> {
        if self.block.is_full_before(value.len(), self.settings) {
            self.measure_block()?;
        }
        Ok(self.block.add(key, value, name)?)
    }

    /// Compresses the pending block, then decompresses it.
    fn measure_block(&mut self) -> Result<(), Failure> {
        let Some(block) = self.block.take() else { return Ok(()) };
        let (stored, entry) =
            timed(&mut self.compressing, || RawBlock::compress(block, self.settings))?;
        let records = timed(&mut self.decompressing, || entry.open_unchecked(&stored))?;
        drop(records);
        self.raw += entry.raw_bytes;
        self.stored += stored.len();
        Ok(())
    }

    fn line(&self) -> String {
        let rate = |elapsed: Duration| self.raw as f64 / elapsed.as_secs_f64() / 1e6;
        format!(
            "level {}: {:.0} MB/s, opened at {:.0} MB/s, {:.2} times smaller, {} bytes",
            self.name,
            rate(self.compressing),
            rate(self.decompressing),
            self.raw as f64 / self.stored as f64,
            self.stored
        )
    }
}

fn timed<T>(sum: &mut Duration, work: impl FnOnce() -> T) -> T {
    let began = Instant::now();
    let done = work();
    *sum += began.elapsed();
    done
}

/// Passes each record to every level.
struct Blocks {
    levels: Vec<Level>,
    in_records: bool,
}

impl Blocks {
    fn add(&mut self, key: RecordKey, value: &[u8], name: &[u8]) -> Result<(), Failure> {
        self.levels.iter_mut().try_for_each(|level| level.add(key, value, name))
    }

    fn read_snapshot(&mut self, snapshot: Snapshot) -> Result<(), Failure> {
        let backend = Backend::open(snapshot)?;
        match check(backend.db(), self) {
            Ok(_) => Ok(()),
            Err(Halt::Read(error)) => Err(error.into()),
            Err(Halt::Stopped(error)) => Err(error),
        }
    }

    fn read_records(&mut self, file: &File) -> Result<(), Failure> {
        let left = file.metadata()?.len();
        let (mut file, mut left, mut record) = (BufReader::new(file), left, Vec::new());
        let mut key = RecordKey { revision: Revision::default(), sub: 0, tombstone: false };
        while left > 0 {
            let mut length = [0; 4];
            file.read_exact(&mut length)?;
            record.resize(usize::try_from(u32::from_le_bytes(length))?, 0);
            file.read_exact(&mut record)?;
            left -= 4 + record.len() as u64;
            key.revision = Revision::new(key.revision.get() + 1).ok_or("too many records")?;
            self.add(key, &record, b"")?;
        }
        Ok(())
    }
}

impl Visit for Blocks {
    type Stop = Failure;

    fn bucket(&mut self, name: &[u8]) -> Result<(), Failure> {
        self.in_records = name == schema::KEY;
        Ok(())
    }

    fn pair(&mut self, pair: Pair<'_>) -> Result<(), Failure> {
        if !self.in_records {
            return Ok(());
        }
        let (key, kv) = read_record(pair)?;
        self.add(key, pair.value, kv.key)
    }
}

struct Snapshot(File);

impl ReadAt for Snapshot {
    fn size(&self) -> u64 {
        self.0.metadata().map_or(0, |found| found.len())
    }

    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        self.0.read_exact_at(buf, offset)
    }
}
