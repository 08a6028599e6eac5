//! Trace context, as in the W3C header `traceparent`.

use std::str::FromStr;

use serde::{Deserialize, Serialize};

tokio::task_local! {
    static CURRENT: Option<TraceParent>;
}

/// A span of a caller, whose trace the nodes continue. Parse it from a `traceparent`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TraceParent {
    /// The id of the trace.
    pub trace: u128,
    /// The id of the span.
    pub span: u64,
    /// Whether the caller records the trace.
    pub is_sampled: bool,
}

/// The text is not a valid `traceparent`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a traceparent is 00-TRACE-SPAN-FLAGS, with 32, 16 and 2 hexadecimal digits")]
pub struct InvalidTraceParent;

impl TraceParent {
    /// Runs `work` under `parent`. The requests of `work` belong to that parent, but the requests of tasks that `work`
    /// spawns do not.
    pub fn within<F: Future>(parent: Option<Self>, work: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(parent, work)
    }

    /// Returns the trace context of the surrounding [`Self::within`].
    #[inline]
    pub fn current() -> Option<Self> {
        CURRENT.try_get().ok()?
    }
}

impl FromStr for TraceParent {
    type Err = InvalidTraceParent;

    fn from_str(text: &str) -> Result<Self, InvalidTraceParent> {
        let mut fields = text.trim().split('-');
        let [Some(version @ ..0xff), Some(trace @ 1..), Some(span @ 1..), Some(flags)] = [2, 32, 16, 2].map(|digits| {
            let field = fields.next().filter(|it| it.len() == digits && !it.starts_with('+'))?;
            u128::from_str_radix(field, 16).ok()
        }) else {
            return Err(InvalidTraceParent);
        };
        // Later versions may add fields.
        let is_whole = version > 0 || fields.next().is_none();
        is_whole.then_some(Self { trace, span: span as u64, is_sampled: flags & 1 == 1 }).ok_or(InvalidTraceParent)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_header_with_both_ids_is_read() {
        let header =
            |version, trace: u128, span: u64, rest| format!("{version}-{trace:032x}-{span:016x}-{rest}").parse();
        assert_eq!(header("00", 10, 11, "03"), Ok(TraceParent { trace: 10, span: 11, is_sampled: true }));
        assert_eq!(header("01", 1, 2, "00-more"), Ok(TraceParent { trace: 1, span: 2, is_sampled: false }));
        for (version, trace, span, rest) in
            [("ff", 1, 1, "01"), ("00", 0, 1, "01"), ("00", 1, 0, "01"), ("00", 1, 1, "01-x"), ("00", 1, 1, "+1")]
        {
            assert_eq!(header(version, trace, span, rest), Err(InvalidTraceParent));
        }
    }
}
