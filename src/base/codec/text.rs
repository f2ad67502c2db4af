//! Decodes text files in UTF-8 or UTF-16, with or without a byte-order mark.
//!
//! Any other encoding is refused with the line number and the likely encoding. Code pages are never
//! guessed, because a wrong guess would silently change characters.

/// The input is in an unsupported encoding. Save the file as UTF-8.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line} looks like {encoding}; save the file as UTF-8")]
pub struct Error {
    /// The first undecodable line, counted from 1.
    pub line: usize,
    /// The likely encoding.
    pub encoding: &'static str,
}

/// Decodes the contents of a text file, stripping any byte-order mark.
///
/// # Errors
/// Fails if the bytes are neither UTF-8 nor UTF-16.
pub fn decode(bytes: &[u8]) -> Result<String, Error> {
    match bytes {
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => {
            Err(Error { line: 1, encoding: "UTF-32" })
        }
        [0xef, 0xbb, 0xbf, rest @ ..] => utf8(rest),
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        // Without a mark, the zero byte of the first ASCII character shows the byte order.
        [1..=0x7f, 0, ..] => utf16(bytes, u16::from_le_bytes),
        [0, 1..=0x7f, ..] => utf16(bytes, u16::from_be_bytes),
        _ => utf8(bytes),
    }
}

fn utf8(bytes: &[u8]) -> Result<String, Error> {
    let text = std::str::from_utf8(bytes).map_err(|error| {
        let valid = bytes.get(..error.valid_up_to()).unwrap_or_default();
        let line = 1 + valid.iter().filter(|byte| **byte == b'\n').count();
        Error { line, encoding: "Windows-1252 or another code page" }
    })?;
    Ok(text.to_owned())
}

fn utf16(bytes: &[u8], code_unit: fn([u8; 2]) -> u16) -> Result<String, Error> {
    let (pairs, rest) = bytes.as_chunks::<2>();
    let mut text = String::with_capacity(pairs.len());
    let damaged = |text: &str| Error {
        line: 1 + text.matches('\n').count(),
        encoding: "UTF-16 with bytes missing",
    };
    for character in char::decode_utf16(pairs.iter().map(|pair| code_unit(*pair))) {
        text.push(character.map_err(|_| damaged(&text))?);
    }
    if rest.is_empty() { Ok(text) } else { Err(damaged(&text)) }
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
        for mark in ["", "\u{feff}"] {
            let marked = format!("{mark}{TEXT}");
            for bytes in [
                marked.clone().into_bytes(),
                encode_utf16(&marked, u16::to_le_bytes),
                encode_utf16(&marked, u16::to_be_bytes),
            ] {
                assert_eq!(decode(&bytes).as_deref(), Ok(TEXT), "{bytes:x?}");
            }
        }
        assert_eq!(decode(b"").as_deref(), Ok(""));
    }

    #[test]
    fn other_encodings_are_refused_with_the_line_and_their_name() {
        let latin = decode(b"a = 1\nb = 2\nname = \"k\xf6ln\"\n").unwrap_err();
        assert_eq!(latin.line, 3);
        assert!(latin.to_string().contains("line 3 looks like Windows-1252"), "{latin}");
        let utf32: Vec<u8> =
            "\u{feff}a\n".chars().flat_map(|c| u32::from(c).to_le_bytes()).collect();
        assert_eq!(decode(&utf32).unwrap_err().encoding, "UTF-32");
        let mut torn = encode_utf16("a\nb", u16::to_le_bytes);
        torn.pop();
        assert_eq!(decode(&torn).unwrap_err().line, 2);
        assert!(decode(b"\xff\xfe\x00\xd8a\0").is_err());
    }
}
