//! The encoding of the messages of `exec@matrixai`: the number of fields, and then each field's
//! length and bytes. Numbers and lengths have 32 bits, in big-endian order.

use std::{
    collections::VecDeque,
    ffi::OsString,
    io::{self, Read, Write},
    os::unix::ffi::OsStringExt as _,
};

/// The maximum size of a file, of a command's input, and of each of its outputs.
pub(super) const DATA_BYTES_MAX: usize = 256 << 20;
/// The maximum size of a request's fields together, which leaves room for a command line.
const REQUEST_BYTES_MAX: usize = DATA_BYTES_MAX + (16 << 20);
const FIELDS_MAX: usize = 1 << 20;

pub(super) type Message = Vec<Vec<u8>>;

/// The unread fields of a request. Each method fails if the next field is missing or malformed.
#[derive(Debug)]
pub(super) struct Fields(VecDeque<Vec<u8>>);

impl Fields {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn bytes(&mut self) -> io::Result<Vec<u8>> {
        self.0.pop_front().ok_or_else(malformed)
    }

    pub(super) fn text(&mut self) -> io::Result<OsString> {
        self.bytes().map(OsString::from_vec)
    }

    /// Reads a number, or `None` from an empty field.
    pub(super) fn optional_number(&mut self) -> io::Result<Option<u64>> {
        let digits = String::from_utf8(self.bytes()?).map_err(|_| malformed())?;
        (!digits.is_empty()).then(|| digits.parse().map_err(|_| malformed())).transpose()
    }

    /// Reads a number of at most [`DATA_BYTES_MAX`].
    pub(super) fn size(&mut self) -> io::Result<usize> {
        let number = self.optional_number()?.and_then(|number| usize::try_from(number).ok());
        number.filter(|number| *number <= DATA_BYTES_MAX).ok_or_else(malformed)
    }
}

/// Reads a request, or returns `None` if the input ends before its first length.
pub(super) fn read(mut from: impl Read) -> io::Result<Option<Fields>> {
    let count = match read_length(&mut from, FIELDS_MAX) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        count => count?,
    };
    let (mut fields, mut bytes_left) = (VecDeque::new(), REQUEST_BYTES_MAX);
    for _ in 0..count {
        let mut field = vec![0; read_length(&mut from, bytes_left)?];
        from.read_exact(&mut field)?;
        bytes_left -= field.len();
        fields.push_back(field);
    }
    Ok(Some(Fields(fields)))
}

pub(super) fn write(to: impl Write, fields: &[Vec<u8>]) -> io::Result<()> {
    let mut to = io::BufWriter::new(to);
    to.write_all(&(fields.len() as u32).to_be_bytes())?;
    for field in fields {
        to.write_all(&(field.len() as u32).to_be_bytes())?;
        to.write_all(field)?;
    }
    to.flush()
}

pub(super) fn malformed() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "a request is malformed or too large")
}

fn read_length(mut from: impl Read, limit: usize) -> io::Result<usize> {
    let mut bytes = [0; 4];
    from.read_exact(&mut bytes)?;
    Some(u32::from_be_bytes(bytes) as usize).filter(|length| *length <= limit).ok_or_else(malformed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_truncated_or_oversized_request_is_an_error() {
        let kind = |input: &[u8]| read(input).map(|_| ()).map_err(|error| error.kind());
        assert_eq!(kind(&[0, 0, 0, 1, 0, 0, 0, 1, 7]), Ok(()));
        assert_eq!(kind(&[0, 0, 0, 1, 0, 0, 0, 2, 7]), Err(io::ErrorKind::UnexpectedEof));
        assert_eq!(kind(&[0, 0, 0, 1, 0x7f, 0, 0, 0]), Err(io::ErrorKind::InvalidData));
        assert_eq!(kind(&[0x7f, 0, 0, 0]), Err(io::ErrorKind::InvalidData));
    }
}
