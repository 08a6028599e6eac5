//! Backward compatibility: what programs of the first release, 24db7df, expect of types that the client exports.
//!
//! The module of this name in `quorate-client` has the rest, and says why nothing is deprecated.

use std::ops::Deref;

use crate::api::bucket::BucketName;
use crate::api::failure::Reason;

impl Reason {
    /// The earlier name of [`Reason::Settled`]. Unlike a variant, it matches a reference only as `&Reason::Fenced`.
    #[doc(hidden)]
    #[expect(non_upper_case_globals, reason = "it stands in for a variant")]
    pub const Fenced: Self = Self::Settled;
}

/// The name of a bucket was a `String`. This serves `client.bucket(&bucket.name)` and the methods of text.
impl Deref for BucketName {
    type Target = str;

    fn deref(&self) -> &str {
        self.as_str()
    }
}

/// Implements comparisons of a bucket name with text, so that `bucket.name == "carts"` compiles.
macro_rules! equals_text {
    ($($text:ty),*) => {$(
        impl PartialEq<$text> for BucketName {
            fn eq(&self, text: &$text) -> bool {
                self.as_str() == &text[..]
            }
        }
    )*};
}

equals_text!(str, &str, String);
