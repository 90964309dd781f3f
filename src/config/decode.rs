//! Decodes configuration files from UTF-8 or UTF-16.

use encoding_rs::{Encoding, UTF_8};
use std::io::Read;

/// The maximum size of a configuration, in MiB.
pub(super) const MAX_MIB: usize = 16;

/// Reads a configuration, up to the size limit.
///
/// # Errors
/// The input is unreadable, too large or wrongly encoded.
pub fn read_text(source: impl Read) -> Result<String, String> {
    let mut bytes = Vec::new();
    source.take((MAX_MIB << 20) as u64 + 1).read_to_end(&mut bytes).map_err(|error| error.to_string())?;
    if bytes.len() > MAX_MIB << 20 {
        return Err(format!("it is larger than {MAX_MIB} MiB, the limit for a configuration"));
    }
    decode(bytes)
}

/// Decodes UTF-8, or UTF-16 if there is a byte-order mark.
///
/// # Errors
/// The encoding is invalid. The message gives the position.
pub fn decode(bytes: Vec<u8>) -> Result<String, String> {
    let (text, encoding, is_malformed) = Encoding::decode(UTF_8, &bytes);
    if !is_malformed {
        return Ok(text.into_owned());
    }
    let before = text.split(char::REPLACEMENT_CHARACTER).next().unwrap_or_default();
    let line = before.matches('\n').count() + 1;
    let column = before.rsplit('\n').next().unwrap_or_default().chars().count() + 1;
    Err(format!(
        "line {line}, column {column}: this character is not valid {}: save the file as UTF-8",
        encoding.name()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endless_input_is_refused() {
        assert!(read_text(std::io::repeat(b'#')).unwrap_err().contains("larger than 16 MiB"));
    }

    #[test]
    fn files_of_other_systems_are_read_or_say_where_they_are_broken() {
        let utf16 =
            |unit: fn(u16) -> [u8; 2]| "\u{feff}name: ü😀\r\n".encode_utf16().flat_map(unit).collect::<Vec<u8>>();
        for bytes in [utf16(u16::to_le_bytes), utf16(u16::to_be_bytes), "name: ü😀\r\n".into()] {
            assert_eq!(decode(bytes).as_deref(), Ok("name: ü😀\r\n"));
        }
        let refusal = decode(b"a: 1\nname: \xc3\xbc M\xfcller\n".to_vec()).unwrap_err();
        assert!(refusal.starts_with("line 2, column 10: this character is not valid UTF-8"), "{refusal}");
        assert!(decode(vec![0xff, 0xfe, 0x41]).is_err());
    }
}
