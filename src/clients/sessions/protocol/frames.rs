//! Message boundaries and fields.

/// The type and the length.
pub const HEADER: usize = 5;

/// The bytes do not follow the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid message")]
pub struct Malformed;

/// The type and the size of the body, once the header is complete.
pub fn header(bytes: &[u8]) -> Result<Option<(u8, usize)>, Malformed> {
    let [tag, a, b, c, d, ..] = *bytes else { return Ok(None) };
    let length = usize::try_from(i32::from_be_bytes([a, b, c, d])).map_err(|_| Malformed)?;
    Ok(Some((tag, length.checked_sub(4).ok_or(Malformed)?)))
}

/// A message whose body consists of these parts.
#[must_use]
pub fn message(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let body = parts.concat();
    [&[tag][..], &length(body.len() + 4), &body].concat()
}

#[must_use]
pub fn length(size: usize) -> [u8; 4] {
    i32::try_from(size).unwrap_or(i32::MAX).to_be_bytes()
}

/// An ErrorResponse of the proxy.
#[must_use]
pub fn error(severity: &str, code: &str, text: &str) -> Vec<u8> {
    message(b'E', &[format!("S{severity}\0V{severity}\0C{code}\0MPatroni proxy: {text}\0\0").as_bytes()])
}

/// A field of the body of an ErrorResponse. Empty if it is missing.
#[must_use]
pub fn error_field(body: &[u8], field: u8) -> &[u8] {
    body.split(|byte| *byte == 0).find_map(|text| text.strip_prefix(&[field])).unwrap_or_default()
}

/// The unread part of a body.
pub struct Fields<'a>(pub &'a [u8]);

impl<'a> Fields<'a> {
    pub fn bytes(&mut self, count: usize) -> Result<&'a [u8], Malformed> {
        self.0.split_off(..count).ok_or(Malformed)
    }

    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], Malformed> {
        self.bytes(N)?.try_into().map_err(|_| Malformed)
    }

    pub fn string(&mut self) -> Result<&'a [u8], Malformed> {
        let text = self.bytes(self.0.iter().position(|byte| *byte == 0).ok_or(Malformed)?)?;
        self.bytes(1).map(|_| text)
    }

    pub fn count(&mut self) -> Result<usize, Malformed> {
        Ok(u16::from_be_bytes(self.array()?).into())
    }

    /// A value with its length in front. `None` is NULL.
    pub fn value(&mut self) -> Result<Option<&'a [u8]>, Malformed> {
        usize::try_from(i32::from_be_bytes(self.array()?)).ok().map(|size| self.bytes(size)).transpose()
    }
}

/// A message that has passed.
#[derive(Clone, Copy)]
pub struct Frame<'a> {
    pub tag: u8,
    /// The beginning of the body.
    pub body: &'a [u8],
    pub is_complete: bool,
}

/// Finds the messages of a stream without storing more of each than its reader needs.
#[derive(Default)]
pub struct Framer {
    /// The header and the wanted part of an incomplete message.
    kept: Vec<u8>,
    /// How much of its body has passed.
    passed: usize,
}

impl Framer {
    #[must_use]
    pub fn is_between_messages(&self) -> bool {
        self.kept.is_empty()
    }

    /// Calls `found` for each message that ends in `bytes`, with at most `wanted(tag)` bytes of its body.
    pub fn feed(
        &mut self,
        mut bytes: &[u8],
        wanted: impl Fn(u8) -> usize,
        mut found: impl FnMut(Frame<'_>),
    ) -> Result<(), Malformed> {
        let mut report = |tag, size: usize, message: &[u8]| {
            let body = message.get(HEADER..HEADER + size.min(wanted(tag))).unwrap_or_default();
            found(Frame { tag, body, is_complete: body.len() == size });
        };
        while !bytes.is_empty() {
            if self.kept.is_empty()
                && let Some((tag, size)) = header(bytes)?
                && let Some(message) = bytes.split_off(..HEADER + size)
            {
                report(tag, size, message);
                continue;
            }
            self.kept.extend_from_slice(take(&mut bytes, HEADER.saturating_sub(self.kept.len())));
            let Some((tag, size)) = header(&self.kept)? else { break };
            let mut part = take(&mut bytes, size - self.passed);
            let capacity = wanted(tag).saturating_sub(self.passed);
            self.passed += part.len();
            self.kept.extend_from_slice(take(&mut part, capacity));
            if self.passed == size {
                report(tag, size, &std::mem::take(self).kept);
            }
        }
        Ok(())
    }
}

/// Removes up to `count` bytes from the front.
pub fn take<'a>(bytes: &mut &'a [u8], count: usize) -> &'a [u8] {
    bytes.split_off(..count.min(bytes.len())).unwrap_or_default()
}
