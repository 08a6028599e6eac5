//! Floating-point numbers, parsed and printed as Redis does. For `INCRBYFLOAT`, Redis adds with the 80 bits of an x86
//! `long double` and prints 17 decimals, so that 0.1 and 0.2 make 0.3. This module does the same, on any processor.

use rustc_apfloat::Float;
use rustc_apfloat::ieee::X87DoubleExtended as Extended;

use super::error::Error;

/// Enough for the range of `f64`, the only one accepted. Thousands of digits would take tens of milliseconds.
const TEXT_BYTES_MAX: usize = 400;

const DECIMALS: usize = 17;

pub(crate) fn sum(value: &[u8], amount: &[u8]) -> Result<String, Error> {
    let (value, amount) = read(value).zip(read(amount)).ok_or(Error::invalid("value is not a valid float"))?;
    let sum = (value + amount).value;
    if !sum.is_finite() || sum.ilogb() >= f64::MAX_EXP {
        return Err(Error::invalid("increment would produce NaN or Infinity"));
    }
    let digits = print(sum.abs());
    Ok(if sum.is_negative() && digits != "0" { format!("-{digits}") } else { digits })
}

/// An argument that has to be a score.
pub(crate) fn score(text: &[u8]) -> Result<f64, Error> {
    read(text).and(quorate_protocol::api::collection::score(text)).ok_or(Error::invalid("value is not a valid float"))
}

/// Formats a score as C does with `%.17g`.
pub(crate) fn printed(score: f64) -> String {
    let trimmed = |text: &str| {
        if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.') } else { text }.to_owned()
    };
    let text = format!("{score:.16e}");
    let Some((digits, exponent)) = text.split_once('e') else { return text };
    match exponent.parse::<i32>().expect("it has just been printed") {
        exponent @ -4..17 => trimmed(&format!("{score:.*}", (16 - exponent) as usize)),
        exponent => format!("{}e{exponent:+03}", trimmed(digits)),
    }
}

fn read(text: &[u8]) -> Option<Extended> {
    let text = std::str::from_utf8(text).ok().filter(|text| text.len() < TEXT_BYTES_MAX)?;
    // The grammar of `f64` is that of C, but for hexadecimal numbers.
    let rough: f64 = text.parse().ok()?;
    if !text.bytes().any(|byte| byte.is_ascii_digit()) {
        return rough.is_infinite().then_some(Extended::INFINITY);
    }
    let is_zero = !text.bytes().take_while(|byte| !b"eE".contains(byte)).any(|byte| matches!(byte, b'1'..=b'9'));
    let is_in_range = rough.is_finite() && (rough != 0.0 || is_zero);
    is_in_range.then(|| text.parse().ok())?
}

/// Prints a number that is not negative, without trailing zeros in its decimals.
fn print(number: Extended) -> String {
    const BIAS: i32 = 16_383 + 63;
    const SCALE: u128 = 10_u128.pow(DECIMALS as u32);
    let bits = number.to_bits();
    // The number is `significand` / 2^`shift`.
    let (significand, shift) = (u128::from(bits as u64), BIAS - (bits >> 64) as i32);
    if shift <= 0 {
        return format!("{number:TEXT_BYTES_MAX$.TEXT_BYTES_MAX$}");
    }
    let (scaled, shift) = (significand * SCALE, shift.min(127));
    // Round half to even.
    let rounded = (scaled + (1 << (shift - 1)) - 1 + ((scaled >> shift) & 1)) >> shift;
    let text = format!("{}.{:0DECIMALS$}", rounded / SCALE, rounded % SCALE);
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}
