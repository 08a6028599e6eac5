//! One line of a node's metrics, in Prometheus' text format.

/// A line of metrics that has labels.
pub(crate) struct Sample<'a> {
    pub(crate) name: &'a str,
    labels: &'a str,
    pub(crate) value: f64,
}

impl<'a> Sample<'a> {
    pub(crate) fn of(line: &'a str) -> Option<Self> {
        let (name, rest) = line.split_once('{')?;
        let (labels, value) = rest.split_once("} ")?;
        Some(Self { name, labels, value: value.parse().ok()? })
    }

    pub(crate) fn label(&self, name: &str) -> Option<&'a str> {
        let value = self.labels.split(',').find_map(|label| label.strip_prefix(name)?.strip_prefix('='))?;
        Some(value.trim_matches('"'))
    }
}
