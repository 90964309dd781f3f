//! ZooKeeper's wire encoding: big-endian integers, and length-prefixed strings and buffers.

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the response is not a valid ZooKeeper message")]
pub(super) struct Malformed;

#[derive(Clone, Debug, Default)]
pub(super) struct Writer(Vec<u8>);

impl Writer {
    pub fn int(mut self, value: i32) -> Self {
        self.0.extend(value.to_be_bytes());
        self
    }

    pub fn long(mut self, value: i64) -> Self {
        self.0.extend(value.to_be_bytes());
        self
    }

    pub fn flag(mut self, value: bool) -> Self {
        self.0.push(u8::from(value));
        self
    }

    pub fn buffer(self, value: &[u8]) -> Self {
        self.int(i32::try_from(value.len()).unwrap_or(i32::MAX)).raw(value)
    }

    pub fn text(self, value: &str) -> Self {
        self.buffer(value.as_bytes())
    }

    /// Appends bytes that are already encoded.
    pub fn raw(mut self, value: &[u8]) -> Self {
        self.0.extend(value);
        self
    }

    pub fn bytes(self) -> Vec<u8> {
        self.0
    }

    /// Prefixes the message with its length.
    pub fn frame(self) -> Vec<u8> {
        Self::default().buffer(&self.0).0
    }
}

pub(super) struct Reader<'a>(pub &'a [u8]);

impl<'a> Reader<'a> {
    fn array<const N: usize>(&mut self) -> Result<[u8; N], Malformed> {
        let (head, rest) = self.0.split_first_chunk().ok_or(Malformed)?;
        self.0 = rest;
        Ok(*head)
    }

    pub fn skip<const N: usize>(&mut self) -> Result<(), Malformed> {
        self.array::<N>().map(|_| ())
    }

    pub fn int(&mut self) -> Result<i32, Malformed> {
        self.array().map(i32::from_be_bytes)
    }

    pub fn long(&mut self) -> Result<i64, Malformed> {
        self.array().map(i64::from_be_bytes)
    }

    pub fn flag(&mut self) -> Result<bool, Malformed> {
        self.array().map(|[byte]: [u8; 1]| byte != 0)
    }

    /// A length of -1 (null) yields an empty buffer.
    pub fn buffer(&mut self) -> Result<&'a [u8], Malformed> {
        let length = usize::try_from(self.int()?).unwrap_or(0);
        let (head, rest) = self.0.split_at_checked(length).ok_or(Malformed)?;
        self.0 = rest;
        Ok(head)
    }

    pub fn text(&mut self) -> Result<String, Malformed> {
        self.buffer().map(|bytes| String::from_utf8_lossy(bytes).into_owned())
    }

    pub fn texts(&mut self) -> Result<Vec<String>, Malformed> {
        let count = self.int()?;
        (0..count).map(|_| self.text()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_written_is_read_again() {
        let frame = Writer::default().int(-2).long(1 << 40).flag(true).text("é").buffer(&[]).int(2).text("a").text("b");
        let frame = frame.frame();
        let mut reader = Reader(&frame);
        let body = reader.buffer().unwrap();
        assert!(reader.0.is_empty());
        let mut reader = Reader(body);
        assert_eq!((reader.int(), reader.long(), reader.flag()), (Ok(-2), Ok(1 << 40), Ok(true)));
        assert_eq!((reader.text(), reader.buffer()), (Ok("é".to_owned()), Ok(&[][..])));
        assert_eq!(reader.texts(), Ok(vec!["a".to_owned(), "b".to_owned()]));
        assert_eq!(reader.int(), Err(Malformed));
    }

    #[test]
    fn wrong_lengths_are_refused() {
        for bytes in [&[0, 0, 0, 9, 1][..], &[127, 255, 255, 255], &[0, 0]] {
            assert_eq!(Reader(bytes).buffer(), Err(Malformed));
            assert_eq!(Reader(bytes).texts(), Err(Malformed));
        }
        assert_eq!(Reader(&[255, 255, 255, 255]).buffer(), Ok(&[][..]));
        assert_eq!(Reader(&[255, 255, 255, 255]).texts(), Ok(vec![]));
    }
}
