//! How each type of setting is read from TOML and written back.
//!
//! Law: what [`Setting::show`] writes, [`Setting::read`] reads back as the same value (except a secret, which is not
//! shown).

use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use bytesize::ByteSize;
use quorate_protocol::api::bucket::Counts;
use quorate_protocol::replica::record::WriteMode;
use quorate_protocol::{BucketName, Level};
use quorate_ring::{NodeId, Region, Zone};

use crate::address::{Address, ClusterId, Secret};
use crate::doors::Listener;
use crate::layer::{Item, Shape};
use crate::log::{LogFilter, LogFormat};
use crate::monitor::{Endpoint, Headers};

pub(crate) const MILLISECOND: Duration = Duration::from_millis(1);
pub(crate) const SECOND: Duration = Duration::from_secs(1);
pub(crate) const HOUR: Duration = Duration::from_hours(1);

/// A type that a key of the configuration can have.
pub(crate) trait Setting: Sized {
    /// A description of valid values, with an example. It completes the sentence "write ..".
    const EXPECTED: &'static str;
    /// Whether every TOML integer is of the right form, so that one which does not fit is out of range.
    const WHOLE: bool = false;
    /// Whether the value may be printed.
    const SHOWN: bool = true;

    /// Reads the value from a TOML item. None if the item is of another type or form.
    fn read(item: &Item) -> Option<Self>;

    /// The value as TOML.
    fn show(&self) -> String;
}

impl Setting for bool {
    const EXPECTED: &'static str = "true or false";

    fn read(item: &Item) -> Option<Self> {
        match item.shape {
            Shape::Boolean(value) => Some(value),
            _ => None,
        }
    }

    fn show(&self) -> String {
        self.to_string()
    }
}

macro_rules! whole_numbers {
    ($($number:ty),*) => {$(
        impl Setting for $number {
            const EXPECTED: &'static str = "a whole number, without quotes, such as 3";
            const WHOLE: bool = true;

            fn read(item: &Item) -> Option<Self> {
                match item.shape {
                    Shape::Integer(Some(value)) => value.try_into().ok(),
                    _ => None,
                }
            }

            fn show(&self) -> String {
                self.to_string()
            }
        }
    )*};
}

whole_numbers!(u8, u16, usize);

impl Setting for f64 {
    const EXPECTED: &'static str = "a number, without quotes, such as 0.1";

    fn read(item: &Item) -> Option<Self> {
        match item.shape {
            Shape::Float(value) => value,
            Shape::Integer(Some(value)) => i32::try_from(value).ok().map(Self::from),
            _ => None,
        }
    }

    fn show(&self) -> String {
        format!("{self:?}")
    }
}

impl Setting for Duration {
    const EXPECTED: &'static str = "a time with its unit, in quotes, such as \"500ms\", \"2s\" or \"3h\"";

    fn read(item: &Item) -> Option<Self> {
        humantime::parse_duration(item.text()?).ok()
    }

    fn show(&self) -> String {
        const UNITS: [(u128, &str); 6] = [
            (3_600_000_000_000, "h"),
            (60_000_000_000, "m"),
            (1_000_000_000, "s"),
            (1_000_000, "ms"),
            (1_000, "us"),
            (1, "ns"),
        ];
        if self.is_zero() {
            return quoted("0s");
        }
        quoted(&in_largest_unit(self.as_nanos(), &UNITS, ""))
    }
}

impl Setting for ByteSize {
    const EXPECTED: &'static str =
        "a size with its unit, in quotes, such as \"64 MiB\" or \"1 GiB\", or a number of bytes";

    fn read(item: &Item) -> Option<Self> {
        match item.shape {
            Shape::Integer(Some(bytes)) => bytes.try_into().ok().map(Self::b),
            _ => item.text()?.parse().ok(),
        }
    }

    fn show(&self) -> String {
        const UNITS: [(u128, &str); 5] =
            [(1 << 40, "TiB"), (1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB"), (1, "B")];
        quoted(&in_largest_unit(self.as_u64().into(), &UNITS, " "))
    }
}

/// Implements [`Setting`] for types that are text with a form of their own.
macro_rules! texts {
    ($($text:ty: $expected:literal,)*) => {$(
        impl Setting for $text {
            const EXPECTED: &'static str = $expected;

            fn read(item: &Item) -> Option<Self> {
                Self::from_str(item.text()?).ok()
            }

            fn show(&self) -> String {
                quoted(&self.to_string())
            }
        }
    )*};
}

texts! {
    NodeId: "the name of a node: n and a number, in quotes, such as \"n1\"; or a host name that ends in a hyphen \
        and a number, such as \"quorate-0\"",
    Zone: "the name of a zone, in quotes, such as \"eu-west-1a\"",
    Region: "1 to 24 of a-z 0-9 _ -, with a letter first, in quotes, such as \"eu-west\"",
    Address: "a host and a port, in quotes, such as \"127.0.0.1:7400\"",
    ClusterId: "1 to 64 letters, digits, dots, hyphens or underscores, in quotes, such as \"shop-production\"",
    BucketName: "1 to 64 lower-case letters, digits, hyphens or underscores, in quotes, such as \"carts\"",
    Level: "one, quorum, local_quorum, each_quorum, all, linearizable, within:T or rXwY, in quotes, such as \
        \"quorum\" or \"r2w1\"",
    Counts: "\"linearizable\" or \"merge\"",
    WriteMode: "\"mixed\" or \"lin_only\"",
    Endpoint: "the URL of an OTLP/HTTP receiver, in quotes, such as \"http://127.0.0.1:4318\"",
    LogFormat: "\"text\" or \"json\"",
    LogFilter: "a level (off, error, warn, info, debug or trace), or levels per module, in quotes, such as \"info\" \
        or \"info,quorate_server=debug\"; a word alone must be a level",
}

/// Implements [`Setting`] for lists of texts that are not empty. One text with commas is a list too, for `--set`.
macro_rules! lists {
    ($($text:ty: $expected:literal,)*) => {$(
        impl Setting for Vec<$text> {
            const EXPECTED: &'static str = $expected;

            fn read(item: &Item) -> Option<Self> {
                match &item.shape {
                    Shape::List(items) if !items.is_empty() => {
                        items.iter().map(|item| item.text()?.parse().ok()).collect()
                    }
                    _ => item.text()?.split(',').map(|text| text.trim().parse().ok()).collect(),
                }
            }

            fn show(&self) -> String {
                format!("[{}]", self.iter().map(|text| quoted(&text.to_string())).collect::<Vec<_>>().join(", "))
            }
        }
    )*};
}

lists! {
    BucketName: "a list of buckets, such as [\"default\", \"carts\"]",
    Listener: "a list of levels with their addresses, such as [\"linearizable=127.0.0.1:6380\"]",
    String: "a list of names, such as [\"kv.example.org\"]",
}

impl Setting for String {
    const EXPECTED: &'static str = "text in quotes, not empty";

    fn read(item: &Item) -> Option<Self> {
        item.text().filter(|text| !text.is_empty()).map(str::to_owned)
    }

    fn show(&self) -> String {
        quoted(self)
    }
}

impl Setting for PathBuf {
    const EXPECTED: &'static str = "a path in quotes, such as \"/var/lib/quorate\"";

    fn read(item: &Item) -> Option<Self> {
        String::read(item).map(Self::from)
    }

    fn show(&self) -> String {
        quoted(&self.to_string_lossy())
    }
}

impl Setting for Secret {
    const EXPECTED: &'static str = "text in quotes, at least 16 random characters, the same on every node";
    const SHOWN: bool = false;

    fn read(item: &Item) -> Option<Self> {
        item.text().map(Self::from_text)
    }

    fn show(&self) -> String {
        quoted("********")
    }
}

impl Setting for Headers {
    const EXPECTED: &'static str = "headers in quotes, such as \"x-api-key=KEY,x-team=shop\"; write a comma as %2C";
    const SHOWN: bool = false;

    fn read(item: &Item) -> Option<Self> {
        item.text()?.parse().ok()
    }

    fn show(&self) -> String {
        quoted("********")
    }
}

/// Formats `amount` in the first of `units` that divides it, because rounding would show another value than the one in
/// force. Zero is shown in the smallest unit.
fn in_largest_unit(amount: u128, units: &[(u128, &str)], space: &str) -> String {
    let fits = |unit: u128| if amount == 0 { unit == 1 } else { amount.is_multiple_of(unit) };
    let (unit, name) = units.iter().find(|(unit, _)| fits(*unit)).expect("the last unit is 1");
    format!("{}{space}{name}", amount / unit)
}

/// `text` as a TOML string.
pub(crate) fn quoted(text: &str) -> String {
    toml::Value::String(text.to_owned()).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::origin::Origin;

    fn number(value: i64) -> Item {
        Item { origin: Origin::Default, written: value.to_string(), shape: Shape::Integer(Some(value)) }
    }

    fn text(value: &str) -> Item {
        Item { origin: Origin::Default, written: quoted(value), shape: Shape::Text(value.to_owned()) }
    }

    #[test]
    fn sizes_are_shown_without_rounding() {
        for (size, shown) in [
            ("64 MiB", "64 MiB"),
            ("1024 MiB", "1 GiB"),
            ("1000 KiB", "1000 KiB"),
            ("1 MB", "1000000 B"),
            ("1537", "1537 B"),
            ("0", "0 B"),
        ] {
            let size = ByteSize::read(&text(size)).expect("a size");
            assert_eq!(size.show(), format!("{shown:?}"));
            assert_eq!(ByteSize::read(&text(shown)), Some(size));
        }
        assert_eq!(ByteSize::read(&number(4096)), Some(ByteSize::kib(4)));
        assert_eq!(ByteSize::read(&number(-1)), None);
    }

    #[test]
    fn durations_need_a_unit() {
        assert_eq!(Duration::read(&number(500)), None);
        assert_eq!(Duration::read(&text("500")), None);
        assert_eq!(Duration::read(&text("1500ms")), Some(Duration::from_millis(1500)));
        for shown in ["1500ms", "2s", "90m", "3h", "1ns", "0s"] {
            assert_eq!(Duration::read(&text(shown)).expect("a time").show(), format!("{shown:?}"));
        }
    }

    #[test]
    fn numbers_outside_their_type_are_refused() {
        assert_eq!(u8::read(&number(256)), None);
        assert_eq!(usize::read(&number(-1)), None);
        assert_eq!(f64::read(&number(1)), Some(1.0));
    }
}
