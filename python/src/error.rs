//! Errors of the Rust client as exceptions of `quorate.errors`.

use std::fmt::Display;
use std::sync::Arc;

use pyo3::prelude::*;
use quorate_client::{
    Bucket, BucketError, BucketProblem, Conflict, ConnectError, Error, Inapplicable, LockError, LogError, Outcome,
    Reason, TransactionError,
};

use crate::arguments::{Data, Time, With};
use crate::call::Call;
use crate::process::PerProcess;
use crate::results::was_applied;

/// An exception that can be made without the GIL.
#[derive(Clone)]
pub(crate) struct Failure {
    class: &'static str,
    message: String,
    attributes: Box<Attributes>,
    /// The error, if its outcome is unknown.
    unknown: Option<Box<Error>>,
}

/// An unknown outcome, and the client that can settle it.
#[pyclass(frozen, module = "quorate._native")]
#[derive(Clone)]
pub(crate) struct Unsettled(Arc<PerProcess<(Error, Bucket)>>);

#[pymethods]
impl Unsettled {
    fn settle(&self, timeout: Option<Time>) -> PyResult<Call> {
        let (error, bucket) = self.0.get("error")?.clone();
        let bucket = bucket.with(timeout, |it, timeout| it.deadline(timeout.0));
        Ok(Call::new(async move { was_applied(error.settle(&bucket).await?) }))
    }
}

#[derive(Clone, Default, IntoPyObject)]
struct Attributes {
    op_id: Option<String>,
    retryable: bool,
    retry_after: Option<f64>,
    values: Vec<Data>,
    context: Option<String>,
    #[pyo3(item("_unsettled"))]
    unsettled: Option<Unsettled>,
}

impl Failure {
    pub(crate) fn new(class: &'static str, message: impl Display) -> Self {
        Self { class, message: message.to_string(), attributes: Box::default(), unknown: None }
    }

    pub(crate) fn panicked() -> Self {
        Self::new("OutcomeUnknown", "the client has a bug, which stderr describes. outcome unknown")
    }

    /// The failure of a call that has sent nothing. If it retries `op`, that may still have been applied.
    pub(crate) fn of_unsent_retry(mut self, op: Option<impl Display>) -> Self {
        if let Some(op) = op {
            self.class = "OutcomeUnknown";
            self.message.push_str(". outcome unknown: it was sent before");
            self.attributes.op_id = Some(op.to_string());
        }
        self
    }

    /// The failure of a retry or a settling of `id`. While the outcome is unknown, it carries that id.
    pub(crate) fn of_retry(mut self, id: Option<impl Display>) -> Self {
        if let Some(id) = id.filter(|_| self.class == "OutcomeUnknown") {
            self.attributes.op_id = Some(id.to_string());
        }
        self
    }

    /// Lets it be settled through the client of a bucket.
    pub(crate) fn sent_by(mut self, bucket: &Bucket) -> Self {
        if let Some(error) = self.unknown.take() {
            self.attributes.unsettled = Some(Unsettled(PerProcess::new((*error, bucket.clone())).into()));
        }
        self
    }

    /// The failure of a call that takes no `op_id`: sent again, it could be applied twice.
    pub(crate) fn without_retry(mut self) -> Self {
        self.attributes.retryable &= self.class != "OutcomeUnknown";
        if let Some(error) = self.unknown.as_ref().filter(|it| it.op().is_some_and(|op| !op.is_eventual())) {
            self.message = format!("{error}; its `settle()` says whether it was applied");
        }
        self
    }

    pub(crate) fn is_conflict(&self) -> bool {
        self.class == "Conflict"
    }

    fn retryable(mut self) -> Self {
        self.attributes.retryable = true;
        self
    }

    pub(crate) fn raised(self, py: Python<'_>) -> PyErr {
        self.into_pyobject(py).map_or_else(|error| error, PyErr::from_value)
    }
}

impl<'py> IntoPyObject<'py> for Failure {
    type Target = PyAny;
    type Output = Bound<'py, PyAny>;
    type Error = PyErr;

    fn into_pyobject(self, py: Python<'py>) -> PyResult<Self::Output> {
        let exception = py.import("quorate.errors")?.getattr(self.class)?.call1((self.message,))?;
        exception.getattr("__dict__")?.call_method1("update", (*self.attributes,))?;
        Ok(exception)
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let is_unknown = error.outcome() == Outcome::Unknown;
        let class = match error.reason() {
            _ if is_unknown => "OutcomeUnknown",
            Some(reason) if reason.is_denial() => "Denied",
            Some(Reason::Inapplicable { why: Inapplicable::LockLost }) => "Fenced",
            _ => "NotApplied",
        };
        let attributes = Box::new(Attributes {
            op_id: error.op().filter(|_| is_unknown).map(|op| op.to_string()),
            retryable: error.is_retryable(),
            retry_after: error.retry_after().map(|after| after.as_secs_f64()),
            values: Vec::new(),
            unsettled: None,
            context: error.context().map(|context| context.to_string()),
        });
        let message = error.advice().map_or_else(|| error.to_string(), |advice| format!("{error}; {advice}"));
        Self { class, message, attributes, unknown: is_unknown.then(|| error.into()) }
    }
}

impl From<ConnectError> for Failure {
    fn from(error: ConnectError) -> Self {
        match error {
            ConnectError::NotLetIn { .. } => Self::new("Denied", error),
            ConnectError::NoSeedAnswered { .. } => Self::new("ConnectError", error).retryable(),
            _ => Self::new("ConnectError", error),
        }
    }
}

impl From<Conflict> for Failure {
    fn from(conflict: Conflict) -> Self {
        let mut failure = Self::new(
            "Siblings",
            format_args!("{conflict}, or give the client a resolver, such as resolve=\"newest\""),
        );
        failure.attributes.values = conflict.siblings().iter().map(|sibling| Data(sibling.value.clone())).collect();
        failure.attributes.context = Some(conflict.context().to_string());
        failure
    }
}

impl From<TransactionError> for Failure {
    fn from(error: TransactionError) -> Self {
        match error {
            TransactionError::Failed { error, id } => {
                let mut failure = Self::from(error);
                failure.attributes.op_id = id.map(|id| id.to_string());
                failure
            }
            TransactionError::Siblings(conflict) => conflict.into(),
            TransactionError::Inapplicable { why: Inapplicable::LockLost, .. } => Self::new("Fenced", error),
            TransactionError::Conflict { .. } => Self::new("Conflict", error),
            TransactionError::Aborted | TransactionError::Contended { .. } => Self::new("Conflict", error).retryable(),
            _ => Self::new("NotApplied", error),
        }
    }
}

impl From<LockError> for Failure {
    fn from(error: LockError) -> Self {
        match error {
            LockError::Operation(error) => error.into(),
            LockError::Taken { .. } => Self::new("LockTaken", error).retryable(),
            _ => Self::new("NotApplied", error),
        }
    }
}

impl From<BucketError> for Failure {
    fn from(error: BucketError) -> Self {
        let is_denial = matches!(error.problem(), BucketProblem::Denied { .. } | BucketProblem::NeedsSecret);
        let class = match error.outcome() {
            Outcome::Unknown => "OutcomeUnknown",
            Outcome::NotApplied if is_denial => "Denied",
            Outcome::NotApplied => "NotApplied",
        };
        let mut failure = Self::new(class, &error);
        failure.attributes.retryable = error.is_retryable();
        failure
    }
}

impl From<LogError> for Failure {
    fn from(error: LogError) -> Self {
        match error {
            LogError::Failed(error) => error.into(),
            LogError::NotCommitted(error) => error.into(),
            _ => Self::new("NotApplied", error),
        }
    }
}
