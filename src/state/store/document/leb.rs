//! Bounded decoding of the LEB128 numbers and run-length encoded columns in a change chunk.

use super::scan_error::ScanError;

/// A cursor over the remaining input.
pub struct Reader<'a>(pub &'a [u8]);

impl<'a> Reader<'a> {
    fn byte(&mut self) -> Result<u8, ScanError> {
        let (first, rest) = self.0.split_first().ok_or(ScanError::Malformed)?;
        self.0 = rest;
        Ok(*first)
    }

    /// Reads an unsigned LEB128 number.
    pub fn unsigned(&mut self) -> Result<u64, ScanError> {
        let mut value = 0_u64;
        for shift in (0..70).step_by(7) {
            let byte = self.byte()?;
            if shift == 63 && byte > 1 {
                return Err(ScanError::Malformed);
            }
            value |= u64::from(byte & 0x7f) << shift.min(63);
            if byte & 0x80 == 0 {
                return Ok(value);
            }
        }
        Err(ScanError::Malformed)
    }

    /// Reads a signed (two's complement) LEB128 number.
    pub fn signed(&mut self) -> Result<i64, ScanError> {
        let mut value = 0_i64;
        for shift in (0..70).step_by(7) {
            let byte = self.byte()?;
            if shift == 63 {
                return match byte {
                    0 => Ok(value),
                    0x7f => Ok(value | i64::MIN),
                    _ => Err(ScanError::Malformed),
                };
            }
            value |= i64::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                let negative = byte & 0x40 != 0;
                return Ok(if negative { value | (-1 << (shift + 7)) } else { value });
            }
        }
        Err(ScanError::Malformed)
    }

    /// Reads `length` bytes.
    pub fn take(&mut self, length: u64) -> Result<&'a [u8], ScanError> {
        let length = usize::try_from(length).map_err(|_| ScanError::Malformed)?;
        let (taken, rest) = self.0.split_at_checked(length).ok_or(ScanError::Malformed)?;
        self.0 = rest;
        Ok(taken)
    }

    /// Reads a length-prefixed byte string.
    pub fn prefixed(&mut self) -> Result<&'a [u8], ScanError> {
        let length = self.unsigned()?;
        self.take(length)
    }

    fn text(&mut self) -> Result<&'a str, ScanError> {
        std::str::from_utf8(self.prefixed()?).map_err(|_| ScanError::Malformed)
    }
}

/// Decodes a run-length encoded column of at most `max` rows. Null rows, which Skein never writes, are malformed.
fn rle<'a, T: Clone>(
    column: &'a [u8],
    max: usize,
    read: impl Fn(&mut Reader<'a>) -> Result<T, ScanError>,
) -> Result<Vec<T>, ScanError> {
    let mut column = Reader(column);
    let mut rows = Vec::new();
    while !column.0.is_empty() {
        let run = column.signed()?;
        let length = usize::try_from(run.unsigned_abs()).unwrap_or(usize::MAX);
        if length > max - rows.len() {
            return Err(ScanError::TooManyRows { max });
        }
        match run {
            0 => return Err(ScanError::Malformed),
            1.. => {
                let value = read(&mut column)?;
                rows.resize(rows.len() + length, value);
            }
            _ => {
                rows.reserve(length.min(column.0.len()));
                for _ in 0..length {
                    rows.push(read(&mut column)?);
                }
            }
        }
    }
    Ok(rows)
}

/// Decodes a column of unsigned numbers.
pub fn numbers(column: &[u8], max: usize) -> Result<Vec<u64>, ScanError> {
    rle(column, max, Reader::unsigned)
}

/// Decodes a column of strings.
pub fn texts(column: &[u8], max: usize) -> Result<Vec<&str>, ScanError> {
    rle(column, max, Reader::text)
}

/// Decodes a delta-encoded column into absolute numbers.
pub fn deltas(column: &[u8], max: usize) -> Result<Vec<u64>, ScanError> {
    let mut last = 0_i64;
    let absolute = |delta| {
        last = last.checked_add(delta).ok_or(ScanError::Malformed)?;
        u64::try_from(last).map_err(|_| ScanError::Malformed)
    };
    rle(column, max, Reader::signed)?.into_iter().map(absolute).collect()
}

/// Counts the rows of a boolean column in which every value must be false.
pub fn falses(column: &[u8]) -> Result<u64, ScanError> {
    let mut column = Reader(column);
    let rows = if column.0.is_empty() { 0 } else { column.unsigned()? };
    if column.0.is_empty() { Ok(rows) } else { Err(ScanError::Unsupported("an insertion")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_read_as_leb128() {
        let unsigned = |bytes: &[u8]| Reader(bytes).unsigned();
        let signed = |bytes: &[u8]| Reader(bytes).signed();
        assert_eq!(unsigned(&[0xe5, 0x8e, 0x26]), Ok(624_485));
        assert_eq!(signed(&[0x9b, 0xf1, 0x59]), Ok(-624_485));
        assert_eq!(signed(&[0x3f]), Ok(63));
        assert_eq!(signed(&[0x40]), Ok(-64));
        assert_eq!(unsigned(&[0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x01]), Ok(u64::MAX));
        assert_eq!(signed(&[0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x7f]), Ok(i64::MIN));
        assert!(unsigned(&[0x80; 11]).is_err());
        assert!(unsigned(&[0x80]).is_err());
    }

    #[test]
    fn columns_decode_up_to_the_row_limit() {
        assert_eq!(numbers(&[3, 7, 0x7e, 1, 2], 5), Ok(vec![7, 7, 7, 1, 2]));
        assert_eq!(numbers(&[3, 7, 0x7e, 1, 2], 4), Err(ScanError::TooManyRows { max: 4 }));
        assert_eq!(deltas(&[2, 3, 1, 0x7f], 9), Ok(vec![3, 6, 5]));
        assert_eq!(deltas(&[1, 0x7f], 9), Err(ScanError::Malformed), "below zero");
        assert_eq!(texts(&[0x7e, 1, b'a', 0], 9), Ok(vec!["a", ""]));
        assert_eq!(texts(&[1, 1, 0xff], 9), Err(ScanError::Malformed), "no UTF-8");
        assert_eq!((falses(&[]), falses(&[4])), (Ok(0), Ok(4)));
        assert!(falses(&[1, 1]).is_err() && numbers(&[0, 4], 9).is_err());
    }
}
