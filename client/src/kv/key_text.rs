//! Key formatting for errors and logs: short, on one line, and never raw bytes.

use std::fmt;

/// The maximum number of characters shown of a key. A longer key is cut, and its length is added.
const TEXT_CHARS_MAX: usize = 48;
const BYTES_SHOWN_MAX: usize = 16;

/// Shows a key: text in quotes with everything unprintable escaped, other bytes in hexadecimal. Long keys are cut.
///
/// ```
/// # use quorate_client::KeyText;
/// assert_eq!(KeyText(b"cart:7").to_string(), r#""cart:7""#);
/// assert_eq!(KeyText(b"\xff\x00").to_string(), "0xff00");
/// ```
#[derive(Clone, Copy, Debug)]
pub struct KeyText<'a>(pub &'a [u8]);

impl fmt::Display for KeyText<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let bytes = self.0.len();
        match std::str::from_utf8(self.0) {
            Ok(text) if text.chars().count() <= TEXT_CHARS_MAX => write!(f, "\"{}\"", escaped(text)),
            Ok(text) => {
                let start: String = text.chars().take(TEXT_CHARS_MAX).collect();
                write!(f, "\"{}\".. ({bytes} bytes)", escaped(&start))
            }
            Err(_binary) => {
                f.write_str("0x")?;
                for byte in self.0.iter().take(BYTES_SHOWN_MAX) {
                    write!(f, "{byte:02x}")?;
                }
                if bytes > BYTES_SHOWN_MAX {
                    write!(f, ".. ({bytes} bytes)")?;
                }
                Ok(())
            }
        }
    }
}

/// Escapes what is unprintable, but not the marks and joiners that follow a letter of another script, or an emoji.
fn escaped(text: &str) -> String {
    let mut shown = String::new();
    for c in text.chars() {
        let turns_text =
            matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
        let is_gap = c.is_control() || c.is_whitespace() || matches!(c, '\u{200b}' | '\u{2060}' | '\u{feff}');
        let continues_word = !c.is_ascii() && shown.ends_with(|last: char| !last.is_ascii()) && !turns_text && !is_gap;
        if continues_word || c == '\'' {
            shown.push(c);
        } else {
            shown.extend(c.escape_debug());
        }
    }
    shown
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn joined_letters_and_emoji_stay_text() {
        for text in ["نه\u{200c}ها", "हिंदी", "\u{1f3f3}\u{fe0f}\u{200d}\u{1f308}", "Kim's"] {
            assert_eq!(KeyText(text.as_bytes()).to_string(), format!("\"{text}\""));
        }
        assert_eq!(KeyText("a\u{200d}ö\u{202e}".as_bytes()).to_string(), r#""a\u{200d}ö\u{202e}""#);
    }

    #[test]
    fn keys_are_short_and_on_one_line() {
        assert_eq!(KeyText(b"").to_string(), r#""""#);
        assert_eq!(KeyText(b"a\n\x1b[31m\"").to_string(), r#""a\n\u{1b}[31m\"""#);
        assert_eq!(KeyText("größe".as_bytes()).to_string(), r#""größe""#);
        assert_eq!(KeyText(&[b'k'; 1024]).to_string(), format!("\"{}\".. (1024 bytes)", "k".repeat(48)));
        assert_eq!(KeyText(&[0xff; 20]).to_string(), format!("0x{}.. (20 bytes)", "ff".repeat(16)));
    }
}
