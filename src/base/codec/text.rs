//! Decodes text files in UTF-8, or in UTF-16 with a byte-order mark.
//!
//! Any other encoding is refused, because a wrong guess would silently change characters.

/// The input is in an unsupported encoding.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("it is neither UTF-8 nor UTF-16 with a byte-order mark; save the file as UTF-8")]
pub struct Error;

/// Decodes the contents of a text file, stripping any byte-order mark.
///
/// # Errors
/// Fails if the bytes are in another encoding, or contain a NUL, which no text has.
pub fn decode(bytes: &[u8]) -> Result<String, Error> {
    let (text, _, has_errors) = encoding_rs::UTF_8.decode(bytes);
    if has_errors || text.contains('\0') { Err(Error) } else { Ok(text.into_owned()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "[node]\r\nname = \"köln\" # 🎲\r\n";

    fn encode_utf16(text: &str, to_bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(to_bytes).collect()
    }

    #[test]
    fn supported_encodings_decode_to_the_same_text() {
        let marked = format!("\u{feff}{TEXT}");
        for bytes in [
            TEXT.into(),
            marked.clone().into_bytes(),
            encode_utf16(&marked, u16::to_le_bytes),
            encode_utf16(&marked, u16::to_be_bytes),
        ] {
            assert_eq!(decode(&bytes).as_deref(), Ok(TEXT), "{bytes:x?}");
        }
        assert_eq!(decode(b"").as_deref(), Ok(""));
    }

    #[test]
    fn other_encodings_are_refused() {
        let utf32 = "\u{feff}a\n".chars().flat_map(|c| u32::from(c).to_le_bytes()).collect();
        let unmarked = encode_utf16("password", u16::to_le_bytes);
        for bytes in [b"k\xf6ln".to_vec(), b"\xff\xfea\0b".to_vec(), utf32, unmarked] {
            assert_eq!(decode(&bytes), Err(Error), "{bytes:x?}");
        }
    }
}
