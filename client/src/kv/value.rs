//! Value conversion: the types that a program may pass as a value.

use std::borrow::Cow;

use bytes::{Bytes, BytesMut};

/// Text or bytes, borrowed or owned, as the bytes that are sent.
///
/// [`Bytes`], `Vec<u8>`, `String` and other owned bytes are taken over without a copy; borrowed bytes are copied.
///
/// ```no_run
/// # async fn example(kv: quorate_client::Client) -> Result<(), quorate_client::Error> {
/// use quorate_client::{Bytes, Expect};
///
/// let name = String::from("Kim");
/// let photo: Vec<u8> = vec![0xff, 0xd8];
/// kv.put("user", name.as_str()).await?;
/// kv.put(&name, &name).await?;
/// kv.put(name.as_str(), name.as_bytes()).await?;
/// kv.put(format!("photo:{name}"), &photo).await?;
/// kv.put("photo", &photo[..]).await?;
/// kv.put("photo", photo).await?;
/// kv.put([1_u8, 2], [3_u8, 4]).await?;
/// kv.put(Bytes::from("user"), Bytes::from("Kim")).await?;
/// for color in ["red", "green"].iter() {
///     kv.append("colors", color).await?;
/// }
/// kv.cas(&name).expect(Expect::value(name.as_str())).set(&name).await?;
/// kv.cas("user").expect(Expect::Absent).set(name).await?;
/// # Ok(())
/// # }
/// ```
#[diagnostic::on_unimplemented(
    message = "`{Self}` is neither text nor bytes",
    note = "values are bytes: send a fraction as text, with `.to_string()`, and anything else by `Bucket::json`"
)]
pub trait IntoBytes {
    /// Converts the value into the bytes to store.
    fn into_bytes(self) -> Bytes;
}

impl IntoBytes for Bytes {
    fn into_bytes(self) -> Bytes {
        self
    }
}

impl IntoBytes for Vec<u8> {
    fn into_bytes(self) -> Bytes {
        self.into()
    }
}

impl IntoBytes for Box<[u8]> {
    fn into_bytes(self) -> Bytes {
        self.into()
    }
}

impl IntoBytes for BytesMut {
    fn into_bytes(self) -> Bytes {
        self.freeze()
    }
}

impl IntoBytes for String {
    fn into_bytes(self) -> Bytes {
        self.into()
    }
}

impl IntoBytes for &str {
    fn into_bytes(self) -> Bytes {
        Bytes::copy_from_slice(self.as_bytes())
    }
}

impl IntoBytes for &[u8] {
    fn into_bytes(self) -> Bytes {
        Bytes::copy_from_slice(self)
    }
}

impl<const N: usize> IntoBytes for [u8; N] {
    fn into_bytes(self) -> Bytes {
        Bytes::copy_from_slice(&self)
    }
}

impl IntoBytes for Cow<'_, str> {
    fn into_bytes(self) -> Bytes {
        self.into_owned().into()
    }
}

/// A whole number is sent as its decimal text, which `incr` can add to.
macro_rules! as_text {
    ($($number:ty),*) => {$(
        impl IntoBytes for $number {
            fn into_bytes(self) -> Bytes {
                self.to_string().into()
            }
        }
    )*};
}

as_text!(i32, i64, u32, u64, usize);

impl<T: IntoBytes + Clone> IntoBytes for &T {
    fn into_bytes(self) -> Bytes {
        self.clone().into_bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every input type must give the same bytes, and large values must not be copied.
    #[test]
    fn owned_bytes_are_taken_over_and_borrowed_ones_copied() {
        let owned = vec![b'x'; 100];
        let (at, text) = (owned.as_ptr(), "x".repeat(100));
        let same = [(&owned).into_bytes(), text.as_str().into_bytes(), (&text).into_bytes(), [b'x'; 100].into_bytes()];
        let bytes = IntoBytes::into_bytes(owned);
        assert!(same.iter().all(|other| *other == bytes));
        assert_eq!(bytes.as_ptr(), at);
        assert_eq!(((&bytes).into_bytes().as_ptr(), bytes.clone().into_bytes().as_ptr()), (at, at));
    }

    #[test]
    fn a_box_and_a_buffer_are_taken_over_too() {
        let (boxed, buffer) = (Box::<[u8]>::from(*b"milk"), BytesMut::from("milk"));
        let at = [boxed.as_ptr(), buffer.as_ptr()];
        let taken = [boxed.into_bytes(), buffer.into_bytes()];
        assert_eq!(taken, ["milk", "milk"]);
        assert_eq!(taken.each_ref().map(|bytes| bytes.as_ptr()), at);
    }
}
