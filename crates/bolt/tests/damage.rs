//! Tests the checker's finding for each kind of corruption.
//!
//! The test file has 1 KiB pages. Pages 0 and 1 are the meta pages. Pages 2 to 4 are the leaves of
//! bucket `big`, and page 5 is its branch. Page 6 is the root leaf, which holds `big` and the
//! inline bucket `inl`.

use rekindle_bolt::{BulkWriter, Damage, Db, Error, Layout, Piece, ReadAt, Reason, Scan, check};
use std::cell::Cell;

const PAGE: usize = 1024;
const META: usize = 16;

fn sample_file() -> Vec<u8> {
    let writer = BulkWriter::new(Vec::new(), Layout::new(PAGE, PAGE).unwrap()).unwrap();
    let mut big = writer.bucket(b"big").unwrap();
    for n in 0..9_u8 {
        big.put(&[b'k', n], &[n; 300]).unwrap();
    }
    let writer = big.finish().unwrap();
    let mut inl = writer.bucket(b"inl").unwrap();
    inl.put(b"one", b"1").unwrap();
    inl.put(b"two", b"2").unwrap();
    let writer = inl.finish().unwrap();
    let finished = writer.finish().unwrap();
    let mut bytes = finished.out;
    bytes[..2 * PAGE].copy_from_slice(&finished.metas);
    // Drop the freelist, which is the last page. Tests that need a freelist add their own.
    bytes.truncate(7 * PAGE);
    put_in_metas(&mut bytes, 32, &u64::MAX.to_le_bytes());
    put_in_metas(&mut bytes, 40, &7_u64.to_le_bytes());
    bytes
}

fn put(bytes: &mut [u8], at: usize, new: &[u8]) {
    bytes[at..at + new.len()].copy_from_slice(new);
}

/// Changes a field of both meta pages and updates their checksums.
fn put_in_metas(bytes: &mut [u8], field: usize, new: &[u8]) {
    for page in [0, PAGE] {
        put(bytes, page + META + field, new);
        let sum =
            bytes[page + META..page + META + 56].iter().fold(0xcbf2_9ce4_8422_2325, |h, b| {
                (h ^ u64::from(*b)).wrapping_mul(0x0000_0100_0000_01b3)
            });
        put(bytes, page + META + 56, &sum.to_le_bytes());
    }
}

/// Appends a freelist page that holds `ids`.
fn add_freelist(bytes: &mut Vec<u8>, ids: &[u64]) {
    let id = (bytes.len() / PAGE) as u64;
    let mut page = id.to_le_bytes().to_vec();
    page.extend(0x10_u16.to_le_bytes());
    page.extend((ids.len() as u16).to_le_bytes());
    page.extend([0; 4]);
    page.extend(ids.iter().flat_map(|id| id.to_le_bytes()));
    page.resize(PAGE, 0);
    bytes.extend(page);
    put_in_metas(bytes, 32, &id.to_le_bytes());
    put_in_metas(bytes, 40, &(id + 1).to_le_bytes());
}

/// Adds blank pages below the high-water mark.
fn add_blank_pages(bytes: &mut Vec<u8>, pages: usize) {
    bytes.resize(bytes.len() + pages * PAGE, 0);
    let high_water = (bytes.len() / PAGE) as u64;
    put_in_metas(bytes, 40, &high_water.to_le_bytes());
}

/// Returns the checker's findings, one per line.
fn findings(bytes: &Vec<u8>) -> String {
    let report = match Db::open(bytes) {
        Ok(db) => check(&db, &mut ()).unwrap(),
        Err(error) => return format!("{error}\n"),
    };
    assert_eq!(report.findings.len() as u64, report.findings_total);
    report.findings.iter().map(|damage| format!("{damage}\n")).collect()
}

fn check_damage(change: impl FnOnce(&mut Vec<u8>), expected: &str) {
    let mut bytes = sample_file();
    assert_eq!(findings(&bytes), "", "the file before the change");
    change(&mut bytes);
    assert_eq!(findings(&bytes).trim_end(), expected);
}

#[test]
fn metas() {
    check_damage(
        |b| put(b, META, &[0]),
        "page 0 at offset 0: invalid magic number in the meta page: found 0xed0cda00, expected \
         0xed0cdaed",
    );
    check_damage(
        |b| put(b, PAGE + META + 4, &[3]),
        "page 1 at offset 1024: unsupported bbolt version in the meta page: found 3, expected 2",
    );
    check_damage(
        |b| put(b, META + 16, &[99]),
        "page 0 at offset 0: checksum mismatch in the meta page: stored 0xb9491029eb9d1efc, \
         computed 0x17261bc1aaa982f9",
    );
    check_damage(
        |b| put(b, 8, &[2]),
        "page 0 at offset 0: unexpected page type: found flags 0x0002, expected meta (0x0004)",
    );
    check_damage(
        |b| put(b, PAGE, &[5]),
        "page 1 at offset 1024: corrupt database page: the page header has the wrong page ID \
         (5)",
    );
    check_damage(
        |b| put_in_metas(b, 8, &1000_u32.to_le_bytes()),
        "not a bbolt database: page 0 at offset 0: invalid page size in the meta page: 1000; \
         the second meta page is also invalid or missing",
    );
    check_damage(
        |b| put_in_metas(b, 8, &4096_u32.to_le_bytes()),
        "page 1 at offset 4096: invalid magic number in the meta page: found 0x00000000, expected \
         0xed0cdaed\n\
         page 1 at offset 7168: unexpected end of file: the file has 7168 bytes, but the page \
         requires 28672\n\
         page 6 at offset 24576: unexpected end of file: the file has 7168 bytes, but the page \
         requires 28672",
    );
}

#[test]
fn root_bucket() {
    check_damage(
        |b| put_in_metas(b, 16, &77_u64.to_le_bytes()),
        "page 77 at offset 78848: corrupt database page: a reference to page 77 is outside the \
         valid range 2..7",
    );
    check_damage(
        |b| put_in_metas(b, 16, &1_u64.to_le_bytes()),
        "page 1 at offset 1024: corrupt database page: a reference to page 1 is outside the \
         valid range 2..7",
    );
    check_damage(
        |b| put(b, 6 * PAGE + 16, &[0]),
        "page 6 at offset 6144: corrupt database page: element 0 is a plain value, but the root \
         bucket may contain only buckets",
    );
}

#[test]
fn page_headers() {
    check_damage(
        |b| put(b, 3 * PAGE, &[9]),
        "page 3 at offset 3072: corrupt database page: the page header has the wrong page ID \
         (9)",
    );
    check_damage(
        |b| put(b, 3 * PAGE + 8, &[0x10]),
        "page 3 at offset 3072: unexpected page type: found flags 0x0010, expected branch \
         (0x0001) or leaf (0x0002)",
    );
    check_damage(
        |b| put(b, 3 * PAGE + 10, &[0]),
        "page 3 at offset 3072: corrupt database page: the leaf page has no keys, but only the \
         root page of a bucket may be empty",
    );
    check_damage(
        |b| put(b, 3 * PAGE + 10, &[0xff, 0xff]),
        "page 3 at offset 3082: invalid element count: 65535 elements do not fit into 1008 bytes",
    );
    check_damage(
        |b| put(b, 3 * PAGE + 12, &[1]),
        "page 4 at offset 4096: corrupt database: the page is referenced twice",
    );
    check_damage(
        |b| put(b, 3 * PAGE + 12, &[0xff; 4]),
        "page 3 at offset 3072: invalid overflow count: 4294967295 overflow pages do not fit into \
         a database of 7 pages",
    );
    check_damage(
        |b| put(b, 5 * PAGE + 10, &[0]),
        "page 5 at offset 5130: corrupt database page: the branch page has no child pages",
    );
}

#[test]
fn elements() {
    let element = |index: usize| 3 * PAGE + 16 + index * 16;
    check_damage(
        |b| put(b, element(1), &[4]),
        "page 3 at offset 3104: corrupt database page: element 1 has invalid flags 0x4",
    );
    check_damage(
        |b| put(b, element(1) + 4, &[0xff, 0xff]),
        "page 3 at offset 3104: corrupt database page: element 1 (302 bytes at position 65567) \
         is outside the page or overlaps another element",
    );
    check_damage(
        |b| put(b, element(1) + 4, &[0; 4]),
        "page 3 at offset 3104: corrupt database page: element 1 (302 bytes at position 32) is \
         outside the page or overlaps another element",
    );
    check_damage(
        |b| put(b, element(1) + 8, &[0]),
        "page 3 at offset 3104: corrupt database page: element 1 has an empty key",
    );
    check_damage(
        |b| put(b, element(2) + 12, &[0xff; 4]),
        "page 3 at offset 3120: corrupt database page: element 2 (4294967297 bytes at position \
         668) is outside the page or overlaps another element",
    );
    // The keys of page 3 are k3, k4, k5 at 64, 366, 668.
    check_damage(
        |b| put(b, 3 * PAGE + 366 + 1, &[9]),
        "page 3 at offset 3120: corrupt database page (keys out of order): the key of element 2 \
         is not greater than the previous key",
    );
    check_damage(
        |b| put(b, 3 * PAGE + 64 + 1, &[2]),
        "page 3 at offset 3088: corrupt database page (keys out of order): the first key is \
         below the key range that the parent page gives this page",
    );
    check_damage(
        |b| put(b, 3 * PAGE + 668 + 1, &[6]),
        "page 3 at offset 3072: corrupt database page (keys out of order): the last key is above \
         the key range that the parent page gives this page",
    );
}

#[test]
fn trees() {
    let child = |index: usize| 5 * PAGE + 16 + index * 16 + 8;
    check_damage(
        |b| put(b, child(1), &[2]),
        "page 2 at offset 2048: corrupt database: the page is referenced twice",
    );
    check_damage(
        |b| put(b, child(1), &[5]),
        "page 5 at offset 5120: corrupt database: the page is referenced twice",
    );
    check_damage(
        |b| put(b, child(1), &[0x40]),
        "page 5 at offset 5120: corrupt database page: a reference to page 64 is outside the \
         valid range 2..7",
    );
    check_damage(
        |b| put(b, child(1), &[0]),
        "page 5 at offset 5120: corrupt database page: a reference to page 0 is outside the \
         valid range 2..7",
    );
}

#[test]
fn buckets() {
    // Element 1 of the root is the inline bucket. Its value starts after two element headers, the
    // first pair (3 + 16 bytes) and the bucket's name.
    let value = 6 * PAGE + 16 + 2 * 16 + 3 + 16 + 3;
    check_damage(
        |b| put(b, 6 * PAGE + 16 + 16 + 12, &[15]),
        "page 6 at offset 6176: corrupt database page: element 1 is a bucket of 15 bytes, which \
         is shorter than a bucket header",
    );
    check_damage(
        |b| put(b, value + 16 + 8, &[1]),
        "page 6 at offset 6144: corrupt inline bucket: unexpected page type: found flags 0x0001, \
         expected leaf (0x0002)",
    );
    check_damage(
        |b| put(b, value + 16, &[1]),
        "page 6 at offset 6144: corrupt inline bucket: corrupt database page: the page header \
         has the wrong page ID (1)",
    );
    check_damage(
        |b| put(b, value + 16 + 10, &[200]),
        "page 6 at offset 6144: corrupt inline bucket: invalid element count: 200 elements do not \
         fit into 40 bytes",
    );
    // Turn a plain value into a bucket whose root is page 4.
    check_damage(
        |b| {
            put(b, 2 * PAGE + 16, &[1]);
            put(b, 2 * PAGE + 64 + 2, &4_u64.to_le_bytes());
        },
        "page 4 at offset 4096: corrupt database: the page is referenced twice",
    );
}

#[test]
fn freelists() {
    check_damage(|b| add_freelist(b, &[]), "");
    check_damage(
        |b| {
            add_blank_pages(b, 2);
            add_freelist(b, &[7, 8]);
        },
        "",
    );
    check_damage(
        |b| {
            add_blank_pages(b, 1);
            add_freelist(b, &[]);
        },
        "page 7 at offset 7168: corrupt database: the page is unreachable (neither in use nor on \
         the list of free pages)",
    );
    check_damage(
        |b| add_freelist(b, &[4]),
        "page 4 at offset 4096: corrupt database: the page is in use, but is also on the list of \
         free pages",
    );
    check_damage(
        |b| {
            add_blank_pages(b, 2);
            add_freelist(b, &[8, 7]);
        },
        "page 9 at offset 9240: corrupt list of free pages: entry 1 (page 7) is not greater than \
         the previous entry\n\
         page 7 at offset 7168: corrupt database: the page is unreachable (neither in use nor on \
         the list of free pages)",
    );
    check_damage(
        |b| add_freelist(b, &[800]),
        "page 7 at offset 7184: corrupt database page: a reference to page 800 is outside the \
         valid range 2..8",
    );
    check_damage(
        |b| {
            add_freelist(b, &[]);
            put(b, 7 * PAGE + 10, &[0xff, 0xff, 0, 0, 0, 0]);
            put(b, 7 * PAGE + 16, &[0xff; 8]);
        },
        "page 7 at offset 7168: invalid element count: 18446744073709551615 elements do not fit \
         into 1000 bytes",
    );
    check_damage(
        |b| {
            add_freelist(b, &[]);
            put(b, 7 * PAGE + 8, &[2]);
        },
        "page 7 at offset 7168: unexpected page type: found flags 0x0002, expected freelist \
         (0x0010)",
    );
    check_damage(
        |b| put_in_metas(b, 32, &5_u64.to_le_bytes()),
        "page 5 at offset 5120: unexpected page type: found flags 0x0001, expected freelist \
         (0x0010)",
    );
}

#[test]
fn truncation_is_detected_at_every_length() {
    let intact = sample_file();
    for len in 1..intact.len() {
        let truncated = intact[..len].to_vec();
        assert_ne!(findings(&truncated), "", "truncated to {len} bytes");
    }
    check_damage(
        |b| b.truncate(6 * PAGE + 17),
        "page 6 at offset 6161: unexpected end of file: the file has 6161 bytes, but the page \
         requires 7168\n\
         page 6 at offset 6144: unexpected end of file: the file has 6161 bytes, but the page \
         requires 7168",
    );
}

#[test]
fn other_file_types_are_identified() {
    let open_error = |bytes: &[u8]| Db::open(&bytes.to_vec()).map(drop).unwrap_err().to_string();
    assert_eq!(open_error(b""), "the file is empty");
    let long = |head: &[u8]| [head, &[7; 4000]].concat();
    for (bytes, expected) in [
        (long(b"\x1f\x8b\x08"), "a gzip file (decompress it first)"),
        (long(b"\x28\xb5\x2f\xfd"), "a zstd file (decompress it first)"),
        (long(b"PK\x03\x04"), "a zip archive (unpack it first)"),
        (b"hello, this is a note\n".repeat(300), "a text file"),
        (vec![0; 5000], "a file that is filled with zeros"),
        (b"x".to_vec(), "a text file"),
    ] {
        let message = open_error(&bytes);
        let start = format!(
            "not a bbolt database (etcd's file format). This looks like {expected}. \
             Details: page 0 at offset 0: "
        );
        assert!(message.starts_with(&start), "{message}");
    }
}

#[test]
fn a_scan_skips_only_the_keys_of_a_corrupt_page() {
    let mut bytes = sample_file();
    put(&mut bytes, 3 * PAGE, &[9]);
    let db = Db::open(&bytes).unwrap();
    let bucket = db.bucket(&db.root(), b"big").unwrap().unwrap();
    let mut scan = Scan::new(&db, &bucket);
    let mut keys = Vec::new();
    let mut errors = 0;
    loop {
        match scan.next_leaf() {
            Ok(Some(leaf)) => keys.extend(leaf.pairs().map(|pair| pair.key[1])),
            Ok(None) => break,
            Err(Error::Damaged(_)) => errors += 1,
            Err(other) => panic!("{other}"),
        }
    }
    assert_eq!((keys, errors), (vec![0, 1, 2, 6, 7, 8], 1));
}

/// A source that fails every read that overlaps the given page, like a disk with a bad sector.
struct BadPageSource(Vec<u8>, u64);

impl ReadAt for BadPageSource {
    fn size(&self) -> u64 {
        self.0.size()
    }

    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> std::io::Result<()> {
        let bad = self.1 * PAGE as u64;
        match offset < bad + PAGE as u64 && bad < offset + buf.len() as u64 {
            true => Err(std::io::Error::other("bad sector")),
            false => self.0.read_exact_at(buf, offset),
        }
    }
}

/// Adjacent pages are read in one request. If it fails, the scan reports and skips only the
/// unreadable page, not the first page of the request.
#[test]
fn a_scan_reports_and_skips_only_the_unreadable_page() {
    let db = Db::open(BadPageSource(sample_file(), 4)).unwrap();
    let bucket = db.bucket(&db.root(), b"big").unwrap().unwrap();
    let mut scan = Scan::new(&db, &bucket);
    let mut keys = Vec::new();
    let mut offsets = Vec::new();
    loop {
        match scan.next_leaf() {
            Ok(Some(leaf)) => keys.extend(leaf.pairs().map(|pair| pair.key[1])),
            Ok(None) => break,
            Err(Error::Read { offset, .. }) => offsets.push(offset),
            Err(other) => panic!("{other}"),
        }
    }
    assert_eq!((keys, offsets), (vec![0, 1, 2, 3, 4, 5], vec![4 * PAGE as u64]));
}

/// A source that counts read calls. A call that reads several pieces counts once.
struct CountingSource(Vec<u8>, Cell<usize>);

impl ReadAt for CountingSource {
    fn size(&self) -> u64 {
        self.0.size()
    }

    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> std::io::Result<()> {
        self.1.set(self.1.get() + 1);
        self.0.read_exact_at(buf, offset)
    }

    fn read_pieces(&self, buf: &mut Vec<u8>, pieces: &[Piece]) -> std::io::Result<()> {
        self.1.set(self.1.get() + 1);
        self.0.read_pieces(buf, pieces)
    }
}

/// With 16 MiB pages, a branch can reference two corrupt pages alternately, a million times.
/// Reading a page for each reference would take hours.
#[test]
fn a_page_that_is_referenced_twice_is_read_once() {
    const CHILDREN: usize = 800;
    let mut bytes = sample_file();
    add_blank_pages(&mut bytes, 1000);
    // Turn page 100 into a branch whose children alternate between two distant blank pages.
    let start = 100 * PAGE;
    put(&mut bytes, start, &100_u64.to_le_bytes());
    put(&mut bytes, start + 8, &[1, 0, (CHILDREN % 256) as u8, (CHILDREN / 256) as u8, 15]);
    for index in 0..CHILDREN {
        let element = start + 16 + index * 16;
        let position = 16 * (CHILDREN - index) + 3 * index;
        put(&mut bytes, element, &(position as u32).to_le_bytes());
        put(&mut bytes, element + 4, &3_u32.to_le_bytes());
        put(&mut bytes, element + 8, &[7_u64, 700][index % 2].to_le_bytes());
        let number = (index as u16).to_be_bytes();
        put(&mut bytes, element + position, &[b'l', number[0], number[1]]);
    }
    put(&mut bytes, 5 * PAGE + 10, &[1]);
    put(&mut bytes, 5 * PAGE + 16 + 8, &[100]);
    let db = Db::open(CountingSource(bytes, Cell::new(0))).unwrap();
    let report = check(&db, &mut ()).unwrap();
    let twice = |damage: &&Damage| matches!(damage.reason, Reason::ReachedTwice);
    assert_eq!(report.findings.iter().filter(twice).count(), CHILDREN - 2, "{report:?}");
    let reads = db.source().1.get();
    assert!(reads < 12, "{reads} reads");
}

#[test]
fn no_single_bit_flip_causes_a_panic() {
    let intact = sample_file();
    for bit in 0..intact.len() * 8 {
        let mut bytes = intact.clone();
        bytes[bit / 8] ^= 1 << (bit % 8);
        findings(&bytes);
    }
}
