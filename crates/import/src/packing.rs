//! Detects a backup's compression or container format from its first bytes, and unpacks it.

use crate::bundle::{self, BundleSelection, Database, SelectError};
use flate2::bufread::{MultiGzDecoder, ZlibDecoder};
use rekindle_etcd::digest::DIGEST_BYTES;
use rekindle_etcd::header::{HEAD_BYTES, LeadingBytes, declared_size, has_magic};
use std::io::{self, BufRead, BufReader, Read, Seek, Write};
use weezl::BitOrder;

/// Size limit for an unpacked snapshot. etcd's documentation suggests at most 8 GiB, and the largest
/// known clusters have about 100 GiB.
pub const MAX_UNPACKED_BYTES: u64 = 256 << 30;
/// Bytes by which a file may exceed twice the size of its database. bbolt grows a file ahead of its
/// use, in steps of 16 MiB.
const SLACK_BYTES: u64 = 64 << 20;
/// Memory limit of the xz decoder. `xz -9` needs 65 MiB.
const XZ_MEMORY_BYTES: u64 = 256 << 20;
/// Number of compression formats that may be nested.
pub(crate) const MAX_LAYERS: usize = 4;
/// Bytes that are read after the end of a tar, so that the writer of a pipe can finish its padding.
const TAR_PADDING_BYTES: u64 = 1 << 20;

/// A compression format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Codec {
    /// No compression.
    Plain,
    /// gzip (RFC 1952).
    Gzip,
    /// zlib (RFC 1950).
    Zlib,
    /// Go's `compress/lzw`, least significant bit first, literals of 8 bits.
    Lzw,
    /// Zstandard (RFC 8878).
    Zstd,
    /// xz, with one or more streams.
    Xz,
    /// bzip2, with one or more streams.
    Bzip2,
}

impl Codec {
    /// Splits an etcdbrctl object name into its stem and the compression that its extension
    /// indicates.
    pub(crate) fn split_extension(name: &str) -> Option<(&str, Self)> {
        let Some((stem, end)) = name.split_once('.') else { return Some((name, Self::Plain)) };
        match end {
            "gz" => Some((stem, Self::Gzip)),
            "zlib" => Some((stem, Self::Zlib)),
            "Z" => Some((stem, Self::Lzw)),
            _ => None,
        }
    }

    /// Returns a reader that decompresses `input`.
    ///
    /// # Errors
    /// Fails if the decoder cannot be allocated.
    pub fn decompress<'a>(self, input: impl BufRead + 'a) -> io::Result<Box<dyn Read + 'a>> {
        Ok(match self {
            Self::Plain => Box::new(input),
            Self::Gzip => Box::new(MultiGzDecoder::new(input)),
            Self::Zlib => Box::new(ZlibDecoder::new(input)),
            Self::Lzw => Box::new(Lzw::new(input)),
            Self::Zstd => Box::new(zstd::Decoder::with_buffer(input)?),
            Self::Xz => {
                use liblzma::stream::{CONCATENATED, Stream};
                let stream = Stream::new_stream_decoder(XZ_MEMORY_BYTES, CONCATENATED)?;
                Box::new(liblzma::bufread::XzDecoder::new_stream(input, stream))
            }
            Self::Bzip2 => Box::new(bzip2::bufread::MultiBzDecoder::new(input)),
        })
    }
}

/// A reader for LZW data with variable-length codes, as Go writes it.
struct Lzw<R> {
    input: R,
    decoder: weezl::decode::Decoder,
    is_eof: bool,
}

impl<R: BufRead> Lzw<R> {
    fn new(input: R) -> Self {
        Self { input, decoder: weezl::decode::Decoder::new(BitOrder::Lsb, 8), is_eof: false }
    }
}

impl<R: BufRead> Read for Lzw<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while !self.is_eof && !buffer.is_empty() {
            let available = self.input.fill_buf()?;
            let is_last = available.is_empty();
            let done = self.decoder.decode_bytes(available, buffer);
            self.input.consume(done.consumed_in);
            match done.status {
                Ok(weezl::LzwStatus::Done) => self.is_eof = true,
                Ok(_) if done.consumed_out == 0 && is_last => {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
                Ok(_) => {}
                Err(error) => return Err(io::Error::new(io::ErrorKind::InvalidData, error)),
            }
            if done.consumed_out > 0 {
                return Ok(done.consumed_out);
            }
        }
        Ok(0)
    }
}

/// The result of [`unpack`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Unpacked {
    /// The file is not packed, and nothing was written.
    Plain,
    /// A snapshot was extracted to the output.
    Snapshot {
        /// Name of the file's format, for messages.
        packed: &'static str,
        /// Size of the snapshot in bytes.
        bytes: u64,
        /// The selected entry, if the file is a tar or zip.
        selection: Option<BundleSelection>,
    },
}

/// The reason why a file could not be unpacked.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum UnpackError {
    /// Reading or writing failed, or the input is corrupt.
    #[error("{0}")]
    Io(#[from] io::Error),
    /// The file is in a recognised format that cannot be unpacked to an etcd snapshot.
    #[error("the file is {what}")]
    Unsupported {
        /// Description of the format, to follow "the file is".
        what: &'static str,
        /// Advice for the user.
        remedy: &'static str,
    },
    /// The data does not begin like a database. The text says what it begins with.
    #[error("{0}")]
    NotDatabase(String),
    /// The database does not begin at the start of the data.
    #[error(transparent)]
    Leading(LeadingBytes),
    /// The data continues far beyond the end of the database.
    #[error("the data continues far beyond the end of the database, which has {declared} bytes")]
    Overlong {
        /// The size that the database's meta pages state; 0 if they are corrupt.
        declared: u64,
    },
    /// The tar or zip file contains no etcd database.
    #[error("the file contains no etcd snapshot")]
    NoSnapshot,
    /// A tar or zip has databases, but none of them was selected.
    #[error("{fault}")]
    NotSelected {
        /// The reason why no database was selected.
        fault: SelectError,
        /// The databases that can be selected by name.
        databases: Vec<Database>,
    },
    /// The unpacked data exceeds the size limit.
    #[error("the unpacked size is more than {most} bytes")]
    TooLarge {
        /// The size limit in bytes.
        most: u64,
    },
}

/// Number of bytes needed to detect a format. The tar magic is at offset 257.
const HEADER_BYTES: usize = 512;

/// Whether a file is compressed, a tar or a zip.
///
/// # Errors
/// Returns an [`UnpackError`] if the file is unreadable or encrypted.
pub fn is_packed(mut input: impl Read + Seek) -> Result<bool, UnpackError> {
    input.rewind()?;
    Ok(OuterFormat::detect(&peek(&mut input)?)?.is_some())
}

/// Extracts the snapshot from a compressed file, a zip file, or a tar that may be compressed.
/// From a tar or zip it takes the database called `entry`; without a name, the only database or
/// else the only complete snapshot.
///
/// The snapshot is at the start of `out`. The caller truncates `out` to the returned size, because
/// a longer entry may have been written first.
///
/// # Errors
/// Returns an [`UnpackError`], after which the contents of `out` are not a valid snapshot.
pub fn unpack<R: Read + Seek + Send>(
    mut input: R,
    entry: Option<&str>,
    out: &mut (impl Write + Seek),
    most: u64,
) -> Result<Unpacked, UnpackError> {
    input.rewind()?;
    let Some(packed) = OuterFormat::detect(&peek(&mut input)?)? else { return Ok(Unpacked::Plain) };
    input.rewind()?;
    match packed {
        OuterFormat::Zip => Ok(from_bundle(packed, bundle::from_zip(input, entry, out, most)?)),
        _ => unpack_stream(input, entry, out, most),
    }
}

/// Whether `head` is the start of a zip file, which [`unpack_stream`] cannot read.
pub fn is_zip(head: &[u8]) -> bool {
    matches!(OuterFormat::detect(head), Ok(Some(OuterFormat::Zip)))
}

/// Like [`unpack`], for input that can be read only once. A snapshot that is not packed is copied.
pub fn unpack_stream<'a>(
    input: impl Read + Send + 'a,
    entry: Option<&str>,
    out: &mut (impl Write + Seek),
    most: u64,
) -> Result<Unpacked, UnpackError> {
    let mut stream: Box<dyn Read + 'a> = Box::new(input);
    let mut outermost = None;
    for _ in 0..=MAX_LAYERS {
        let head = peek(&mut stream)?;
        let format = OuterFormat::detect(&head)?;
        let packed = *outermost.get_or_insert(format.unwrap_or(OuterFormat::Stream(Codec::Plain)));
        let mut whole = BufReader::new(io::Cursor::new(head).chain(stream));
        match format {
            Some(OuterFormat::Stream(codec)) => stream = codec.decompress(whole)?,
            Some(OuterFormat::Tar) => {
                let selection = bundle::from_tar(&mut whole, entry, out, most)?;
                let _ = io::copy(&mut whole.take(TAR_PADDING_BYTES), &mut io::sink());
                return Ok(from_bundle(packed, selection));
            }
            Some(OuterFormat::Zip) => break,
            None => {
                let bytes = copy_snapshot(whole, out, most)?;
                return Ok(Unpacked::Snapshot { packed: packed.name(), bytes, selection: None });
            }
        }
    }
    Err(UnpackError::Unsupported {
        what: "a compressed zip file, or compressed too many times",
        remedy: "decompress the file first",
    })
}

fn from_bundle(packed: OuterFormat, selection: BundleSelection) -> Unpacked {
    let bytes = selection.extracted.bytes;
    Unpacked::Snapshot { packed: packed.name(), bytes, selection: Some(selection) }
}

/// The outer format of a file, as detected from its first bytes.
#[derive(Clone, Copy)]
pub(crate) enum OuterFormat {
    Zip,
    Tar,
    Stream(Codec),
}

impl OuterFormat {
    pub(crate) fn detect(head: &[u8]) -> Result<Option<Self>, UnpackError> {
        if has_magic(head) {
            return Ok(None);
        }
        if rekindle_etcd::header::is_age_file(head) {
            let remedy = "decrypt the file first: age --decrypt --identity KEY FILE > snapshot.db";
            return Err(UnpackError::Unsupported { what: "encrypted with age", remedy });
        }
        Ok(match head {
            [0x1f, 0x8b, ..] => Some(Self::Stream(Codec::Gzip)),
            // pzstd begins with a skippable frame.
            [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => {
                Some(Self::Stream(Codec::Zstd))
            }
            [0xfd, b'7', b'z', b'X', b'Z', 0, ..] => Some(Self::Stream(Codec::Xz)),
            [b'B', b'Z', b'h', b'1'..=b'9', ..] => Some(Self::Stream(Codec::Bzip2)),
            [b'P', b'K', 3, 4, ..] => Some(Self::Zip),
            [0x78, 0x01 | 0x5e | 0x9c | 0xda, ..] => Some(Self::Stream(Codec::Zlib)),
            _ if head.get(257..262) == Some(b"ustar") => Some(Self::Tar),
            _ => None,
        })
    }

    fn name(self) -> &'static str {
        match self {
            Self::Zip => "zip",
            Self::Tar => "tar",
            Self::Stream(Codec::Gzip) => "gzip",
            Self::Stream(Codec::Zstd) => "zstd",
            Self::Stream(Codec::Xz) => "xz",
            Self::Stream(Codec::Bzip2) => "bzip2",
            Self::Stream(Codec::Zlib) => "zlib",
            Self::Stream(Codec::Lzw) => "lzw",
            Self::Stream(Codec::Plain) => "nothing",
        }
    }
}

/// Reads the first bytes of a stream, enough to recognise its format.
///
/// # Errors
/// The stream cannot be read.
pub fn peek(stream: &mut impl Read) -> io::Result<Vec<u8>> {
    let mut head = Vec::new();
    stream.take(HEADER_BYTES as u64).read_to_end(&mut head)?;
    Ok(head)
}

/// Copies a snapshot or db file of at most `most` bytes, and returns its size. Nothing is written
/// unless the input begins like a database, whose stated size then bounds the copy.
///
/// # Errors
/// Returns an [`UnpackError`], after which the contents of `out` are not a valid snapshot.
pub fn copy_snapshot(
    mut input: impl Read,
    out: &mut impl Write,
    most: u64,
) -> Result<u64, UnpackError> {
    let mut head = Vec::new();
    let read = input.by_ref().take(HEAD_BYTES as u64).read_to_end(&mut head);
    let declared = match (declared_size(&head), read) {
        (Ok(declared), Err(error)) => return Err(explain(error, head.len() as u64, declared)),
        (Ok(declared), Ok(_)) => declared,
        (Err(_), Err(error)) => return Err(error.into()),
        // Opening the copy reports what is wrong with its meta pages.
        (Err(_), Ok(_)) if has_magic(&head) => 0,
        (Err(error), Ok(_)) => {
            let other = || UnpackError::NotDatabase(error.to_string());
            return Err(LeadingBytes::find(&head).map_or_else(other, UnpackError::Leading));
        }
    };
    if declared > MAX_UNPACKED_BYTES {
        return Err(UnpackError::TooLarge { most: MAX_UNPACKED_BYTES });
    }
    let plausible = declared.saturating_mul(2).saturating_add(SLACK_BYTES);
    let limit = plausible.min(most).saturating_add(1);
    let mut limited = head.as_slice().chain(input).take(limit);
    match io::copy(&mut limited, out) {
        Ok(copied) if copied > plausible => Err(UnpackError::Overlong { declared }),
        Ok(copied) if copied > most => Err(UnpackError::TooLarge { most }),
        Ok(copied) => Ok(copied),
        Err(error) => Err(explain(error, limit - limited.limit(), declared)),
    }
}

/// Adds to a decoder's error that it came after a whole snapshot, which is therefore not truncated.
fn explain(error: io::Error, read: u64, declared: u64) -> UnpackError {
    if read.checked_sub(declared) != Some(DIGEST_BYTES as u64) || error.raw_os_error().is_some() {
        return error.into();
    }
    let message = format!(
        "all {read} bytes of the snapshot were unpacked, but the compressed data has an invalid \
         ending or is followed by extra bytes ({error})"
    );
    io::Error::new(error.kind(), message).into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Cursor;

    type Bundler = fn(&[(&str, &[u8])]) -> Vec<u8>;

    /// Returns bytes that start like a bbolt database.
    fn fake_database() -> Vec<u8> {
        let mut bytes = vec![0; 100_000];
        bytes[16..20].copy_from_slice(&0xED0C_DAED_u32.to_le_bytes());
        bytes.iter_mut().skip(64).zip(0..).for_each(|(byte, at)| *byte = (at % 251) as u8);
        bytes
    }

    fn gzip(bytes: &[u8]) -> Vec<u8> {
        let mut packer = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        packer.write_all(bytes).unwrap();
        packer.finish().unwrap()
    }

    fn xz(bytes: &[u8]) -> Vec<u8> {
        let mut packer = liblzma::write::XzEncoder::new(Vec::new(), 0);
        packer.write_all(bytes).unwrap();
        packer.finish().unwrap()
    }

    fn bzip2(bytes: &[u8]) -> Vec<u8> {
        let mut packer = bzip2::write::BzEncoder::new(Vec::new(), bzip2::Compression::fast());
        packer.write_all(bytes).unwrap();
        packer.finish().unwrap()
    }

    fn make_tar(files: &[(&str, &[u8])]) -> Vec<u8> {
        let mut archive = tar::Builder::new(Vec::new());
        for (name, bytes) in files {
            let mut header = tar::Header::new_ustar();
            // Write the name directly, because the builder rejects unsafe paths.
            header.as_mut_bytes()[..name.len()].copy_from_slice(name.as_bytes());
            header.set_size(bytes.len() as u64);
            header.set_cksum();
            archive.append(&header, *bytes).unwrap();
        }
        archive.into_inner().unwrap()
    }

    fn make_zip(files: &[(&str, &[u8])]) -> Vec<u8> {
        let mut archive = zip::ZipWriter::new(Cursor::new(Vec::new()));
        for (name, bytes) in files {
            archive.start_file(*name, zip::write::SimpleFileOptions::default()).unwrap();
            archive.write_all(bytes).unwrap();
        }
        archive.finish().unwrap().into_inner()
    }

    fn unpack_bytes(bytes: &[u8], most: u64) -> Result<(Unpacked, Vec<u8>), UnpackError> {
        unpack_entry(bytes, None, most)
    }

    fn unpack_entry(
        bytes: &[u8],
        entry: Option<&str>,
        most: u64,
    ) -> Result<(Unpacked, Vec<u8>), UnpackError> {
        let mut out = Cursor::new(Vec::new());
        unpack(Cursor::new(bytes), entry, &mut out, most).map(|found| (found, out.into_inner()))
    }

    #[track_caller]
    fn check_unpacks(bytes: &[u8], name: &'static str) {
        let (found, out) = unpack_bytes(bytes, 1 << 20).unwrap();
        assert!(
            matches!(found, Unpacked::Snapshot { packed, bytes: 100_000, .. } if packed == name)
        );
        assert!(out == fake_database());
    }

    /// A database of `sectors` times 512 bytes, plus `extra`, that ends with the byte `mark`.
    fn marked_database(sectors: usize, extra: usize, mark: u8) -> Vec<u8> {
        [&fake_database()[..sectors * 512 + extra - 1], &[mark]].concat()
    }

    /// The selection from a bundle and the last byte of the extracted database, or the reason for selecting none.
    fn select_entry(
        bundle: &[u8],
        entry: Option<&str>,
    ) -> Result<(BundleSelection, u8), SelectError> {
        match unpack_entry(bundle, entry, 1 << 20) {
            Ok((Unpacked::Snapshot { bytes, selection: Some(selection), .. }, out)) => {
                Ok((selection, out[bytes as usize - 1]))
            }
            Err(UnpackError::NotSelected { fault, .. }) => Err(fault),
            other => panic!("{:?}", other.map(|(found, _)| found)),
        }
    }

    #[test]
    fn a_bundle_yields_the_named_database_or_the_only_suitable_one() {
        let (bare, old, new) =
            (marked_database(20, 0, 1), marked_database(8, 32, 2), marked_database(9, 32, 3));
        let formats: [Bundler; 3] = [make_tar, make_zip, |it| gzip(&make_tar(it))];
        for bundle in formats {
            let mixed = bundle(&[("m/snap/db", &bare), ("m/wal/0.wal", b"x"), ("./new.db", &new)]);
            let (found, mark) = select_entry(&mixed, None).unwrap();
            assert_eq!(
                (&*found.extracted.name, found.others.len(), found.has_wal),
                ("new.db", 1, false)
            );
            assert_eq!(mark, 3);
            let (found, mark) = select_entry(&mixed, Some("./m/snap/db")).unwrap();
            assert_eq!((found.has_wal, mark), (true, 1));

            let nested = bundle(&[("old.db", &old), ("new.db.gz", &gzip(&new))]);
            assert!(matches!(select_entry(&nested, None), Err(SelectError::Ambiguous)));
            assert_eq!(select_entry(&nested, Some("new.db.gz")).unwrap().1, 3);
            for pack in formats {
                let inner = pack(&[("new.db", &new)]);
                let nested =
                    bundle(&[("db", &bare), ("logs.gz", &gzip(b"text")), ("inner", &inner)]);
                let (found, mark) = select_entry(&nested, None).unwrap();
                assert_eq!(
                    (&*found.extracted.name, mark, found.unopened.len()),
                    ("inner/new.db", 3, 0)
                );
            }
            let sealed =
                bundle(&[("old.db", &old), ("new.db.age", b"age-encryption.org/v1\n-> X25519 ")]);
            assert_eq!(select_entry(&sealed, None).unwrap().0.unopened, ["new.db.age"]);

            let nightly = bundle(&[("old.db", &old), ("new.db", &new)]);
            assert!(matches!(select_entry(&nightly, None), Err(SelectError::Ambiguous)));
            assert!(matches!(select_entry(&nightly, Some("x")), Err(SelectError::NoSuchEntry)));
            assert_eq!(select_entry(&nightly, Some("new.db")).unwrap().1, 3);
            let members = bundle(&[("a/db", &bare), ("b/db", &bare)]);
            assert!(matches!(select_entry(&members, None), Err(SelectError::Ambiguous)));
        }
        let appended = make_tar(&[("s.db", &old), ("s.db", &new)]);
        assert_eq!(select_entry(&appended, None).unwrap().1, 3);
    }

    #[test]
    fn a_truncated_bundle_yields_only_an_intact_entry_by_name() {
        let whole = make_tar(&[
            ("old.db", &marked_database(8, 32, 2)),
            ("new.db", &marked_database(20, 32, 3)),
        ]);
        let truncated = &whole[..whole.len() - 4096];
        assert!(matches!(select_entry(truncated, None), Err(SelectError::Incomplete(_))));
        assert_eq!(select_entry(truncated, Some("old.db")).unwrap().1, 2);
        let cut = unpack_entry(truncated, Some("new.db"), 1 << 20);
        assert!(matches!(cut, Err(UnpackError::Io(_))));
    }

    #[test]
    fn unpacks_every_supported_format() {
        let db = fake_database();
        assert_eq!(unpack_bytes(&db, 0).unwrap().0, Unpacked::Plain);
        assert_eq!(unpack_bytes(b"", 0).unwrap().0, Unpacked::Plain);
        check_unpacks(&gzip(&db), "gzip");
        check_unpacks(&zstd::encode_all(&*db, 1).unwrap(), "zstd");
        let files: &[(&str, &[u8])] = &[("notes", b"none"), ("../../etc/snapshot.db", &db)];
        check_unpacks(&make_zip(files), "zip");
        check_unpacks(&make_tar(files), "tar");
        check_unpacks(&gzip(&make_tar(files)), "gzip");
        let (first, second) = db.split_at(30_000);
        check_unpacks(&[xz(first), xz(second)].concat(), "xz");
        check_unpacks(&[bzip2(first), bzip2(second)].concat(), "bzip2");
        check_unpacks(&xz(&make_tar(files)), "xz");
        check_unpacks(&bzip2(&make_tar(files)), "bzip2");
        check_unpacks(&gzip(&xz(&db)), "gzip");
    }

    #[test]
    fn writes_nothing_unless_the_data_begins_like_a_database() {
        let zeros = vec![0; 200_000];
        let files: &[(&str, &[u8])] = &[("snapshot.db", &zeros)];
        for packed in [
            gzip(&zeros),
            zstd::encode_all(&*zeros, 1).unwrap(),
            xz(&zeros),
            bzip2(&zeros),
            gzip(&xz(&zeros)),
            make_zip(files),
            gzip(&make_tar(files)),
        ] {
            let mut out = Cursor::new(Vec::new());
            let error = unpack(Cursor::new(packed), None, &mut out, u64::MAX).unwrap_err();
            assert!(matches!(error, UnpackError::NotDatabase(_) | UnpackError::NoSnapshot));
            assert!(out.get_ref().is_empty());
        }
    }

    #[test]
    fn stops_reading_endless_data_after_a_header() {
        let endless = Cursor::new(fake_database()).chain(io::repeat(0));
        let error = copy_snapshot(endless, &mut io::sink(), u64::MAX).unwrap_err();
        assert!(matches!(error, UnpackError::Overlong { .. }), "{error}");
    }

    #[test]
    fn reports_files_without_a_snapshot() {
        let check = |bytes: &[u8], most, want: &str| {
            let message = unpack_bytes(bytes, most).unwrap_err().to_string();
            assert!(message.contains(want), "{message}");
        };
        check(&make_zip(&[("a", b"b")]), 1 << 20, "no etcd snapshot");
        check(&make_tar(&[("a", b"b")]), 1 << 20, "no etcd snapshot");
        check(&gzip(&make_tar(&[("metadata/version", b"1")])), 1 << 20, "Velero");
        check(b"age-encryption.org/v1\n-> X25519", 1 << 20, "encrypted with age");
        check(&gzip(&fake_database()), 1000, "more than 1000 bytes");
        check(&gzip(&fake_database())[..500], 1 << 20, "");
    }

    #[test]
    fn lzw_is_read_as_go_writes_it() {
        let text = b"etcd etcd etcd etcd".repeat(1000);
        let packed = weezl::encode::Encoder::new(BitOrder::Lsb, 8).encode(&text).unwrap();
        let mut out = Vec::new();
        Codec::Lzw.decompress(&*packed).unwrap().read_to_end(&mut out).unwrap();
        assert_eq!(out, text);
        let cut = &packed[..packed.len() / 2];
        assert!(Codec::Lzw.decompress(cut).unwrap().read_to_end(&mut Vec::new()).is_err());
    }
}
