//! [`ReadAt`], the interface through which this crate reads a file.

use std::io;

/// Positioned reads of a file that does not change while it is read.
///
/// Files are not memory-mapped, because truncating a mapped file kills the process.
pub trait ReadAt {
    /// The size of the file, in bytes.
    fn size(&self) -> u64;

    /// Fills `buf` with the bytes at `offset`.
    ///
    /// # Errors
    /// [`io::ErrorKind::UnexpectedEof`] if the file ends first, or any other I/O error.
    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()>;

    /// Replaces the content of `buf` with these pieces, concatenated. An implementation may swap
    /// `buf` for another allocation.
    fn read_pieces(&self, buf: &mut Vec<u8>, pieces: &[Piece]) -> io::Result<()> {
        read_one_by_one(self, buf, pieces)
    }

    /// Hints that [`Self::read_pieces`] will probably be called with these pieces soon. The source
    /// may start to prefetch them.
    fn will_read(&self, _pieces: &[Piece]) {}
}

/// The default implementation of [`ReadAt::read_pieces`]: one read for each piece.
pub fn read_one_by_one<S: ReadAt + ?Sized>(
    source: &S,
    buf: &mut Vec<u8>,
    pieces: &[Piece],
) -> io::Result<()> {
    let len = Piece::sum(pieces);
    match buf.capacity() < len {
        // A zeroed allocation is fast, whereas `resize` writes each byte in a debug build.
        true => *buf = vec![0; len],
        false => buf.resize(len, 0),
    }
    let mut rest = buf.as_mut_slice();
    for piece in pieces {
        let (part, remainder) = rest.split_at_mut_checked(piece.len).unwrap_or_default();
        source.read_exact_at(part, piece.offset)?;
        rest = remainder;
    }
    Ok(())
}

/// A byte range of a file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Piece {
    /// Byte offset in the file.
    pub offset: u64,
    /// The length, in bytes.
    pub len: usize,
}

impl Piece {
    /// The total length of `pieces`, in bytes.
    pub fn sum(pieces: &[Self]) -> usize {
        pieces.iter().map(|piece| piece.len).sum()
    }

    /// The offset of the first byte after the piece.
    pub(crate) fn end(&self) -> u64 {
        self.offset.saturating_add(self.len as u64)
    }
}

impl<T: ReadAt + ?Sized> ReadAt for &T {
    fn size(&self) -> u64 {
        (**self).size()
    }

    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        (**self).read_exact_at(buf, offset)
    }

    fn read_pieces(&self, buf: &mut Vec<u8>, pieces: &[Piece]) -> io::Result<()> {
        (**self).read_pieces(buf, pieces)
    }

    fn will_read(&self, pieces: &[Piece]) {
        (**self).will_read(pieces);
    }
}

impl ReadAt for [u8] {
    fn size(&self) -> u64 {
        self.len() as u64
    }

    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        let part = usize::try_from(offset)
            .ok()
            .and_then(|start| self.get(start..start.checked_add(buf.len())?))
            .ok_or(io::ErrorKind::UnexpectedEof)?;
        buf.copy_from_slice(part);
        Ok(())
    }
}

impl ReadAt for Vec<u8> {
    fn size(&self) -> u64 {
        self.len() as u64
    }

    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        self.as_slice().read_exact_at(buf, offset)
    }
}
