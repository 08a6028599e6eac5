//! Bucket administration: creates buckets, and turns on their feeds.
//!
//! The Rust client has the rules. It calls this node as an operator with the caller's login, so the node checks rights
//! and writes the audit log as it does for the command line.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::StatusCode;
use quorate_client::{BucketError, BucketProblem, Client, CreateBucket, EnableFeed, Level, Outcome, Reason};
use serde::Deserialize;
use utoipa::{IntoParams, ToSchema};

use super::problem::Problem;
use super::request::{ApiRequest, DEADLINE, parsed};

const BODY_BYTES_MAX: usize = 4 << 10;

/// Which bucket a path names.
#[derive(IntoParams)]
#[into_params(parameter_in = Path)]
struct BucketPath {
    /// 1 to 64 lower-case letters, digits, hyphens or underscores.
    #[param(example = "orders", pattern = "^[a-z0-9_][a-z0-9_-]{0,63}$")]
    bucket: String,
}

/// The settings of a bucket. An existing bucket is compared only in those that are named.
#[derive(Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(example = json!({"level": "linearizable", "feed": "1h"}))]
struct BucketSettings {
    /// The level of requests that name none, `quorum` by default.
    #[schema(value_type = Option<String>, example = "linearizable")]
    level: Option<Level>,
    /// How many nodes keep a copy of each key. By default as many as in the bucket `default`.
    #[schema(minimum = 1, maximum = 7)]
    replicas: Option<u8>,
    /// For how long a change feed keeps its entries, from `1s` to `366d`. By default there is no feed.
    #[schema(example = "1h")]
    feed: Option<String>,
}

/// The settings of a change feed.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct FeedSettings {
    /// For how long the feed keeps its entries, from `1s` to `366d`.
    #[schema(example = "1h")]
    keep: String,
}

/// Create a bucket
///
/// The bucket can be used at once. Repeating the request does no harm. With TLS it needs the right `admin:BUCKET`. A
/// cluster with a secret and without TLS answers 403.
#[utoipa::path(put, path = "/v1/buckets/{bucket}", tag = "Buckets", params(BucketPath),
    request_body = Option<BucketSettings>,
    responses(
        (status = 201, description = "The bucket exists now, and did not when the request arrived."),
        (status = 200, description = "The bucket existed with these settings. If it lacked the feed, it has one now."),
        (status = 409, description = "The bucket exists with other settings.", body = Problem,
            content_type = "application/problem+json"),
        (status = 504, description = "The bucket may exist, perhaps without its feed. Send the request again.",
            body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(super) async fn create(request: ApiRequest, body: Body) -> Result<StatusCode, Problem> {
    let (BucketPath { bucket }, (bytes, _held)) = (bucket_of(&request)?, request.read(body, BODY_BYTES_MAX).await?);
    let settings = (!bytes.is_empty()).then(|| serde_json::from_slice::<Option<BucketSettings>>(&bytes));
    let BucketSettings { level, replicas, feed } =
        settings.transpose().map_err(Problem::invalid)?.flatten().unwrap_or_default();
    let feed = feed.map(|text| time("feed", &text)).transpose()?;
    let existed = request.gateway().properties(&bucket).is_ok();
    let creation = level.into_iter().fold(operator(&request).create_bucket(&bucket), CreateBucket::level);
    let creation = replicas.into_iter().fold(creation, CreateBucket::replicas);
    let creation = feed.into_iter().fold(creation, CreateBucket::feed);
    request.time_left()?.into_iter().fold(creation, CreateBucket::deadline).await?;
    Ok(if existed { StatusCode::OK } else { StatusCode::CREATED })
}

/// Turn on the change feed of a bucket
///
/// If the feed is on, this sets for how long it keeps its entries. It needs the same right as creating the bucket.
#[utoipa::path(put, path = "/v1/buckets/{bucket}/feed", tag = "Buckets", params(BucketPath),
    request_body = FeedSettings,
    responses(
        (status = 204, description = "The feed is on."),
        (status = 504, description = "The feed may be on. Send the request again.", body = Problem,
            content_type = "application/problem+json"),
    ),
)]
pub(super) async fn enable_feed(request: ApiRequest, body: Body) -> Result<StatusCode, Problem> {
    let BucketPath { bucket } = bucket_of(&request)?;
    let (FeedSettings { keep }, _held) = request.json(body, BODY_BYTES_MAX).await?;
    let enabling = operator(&request).enable_feed(&bucket, time("keep", &keep)?);
    request.time_left()?.into_iter().fold(enabling, EnableFeed::deadline).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Returns the bucket that the request's path names. Refuses the query options of key requests, because `?level=one`
/// would look as if it chose the bucket's level.
fn bucket_of(request: &ApiRequest) -> Result<BucketPath, Problem> {
    if request.head.query_bytes("level").is_some() {
        return Err(Problem::invalid("there is no parameter \"level\" here; a bucket's level belongs into the body"));
    }
    request.head.takes(&[DEADLINE])?;
    let bucket = request.head.key_path().bucket.into_owned();
    request.bucket(&bucket)?;
    Ok(BucketPath { bucket })
}

fn time(field: &str, text: &str) -> Result<Duration, Problem> {
    parsed::<humantime::Duration>(field, text.as_bytes()).map(Duration::from)
}

/// A client that asks this node as an operator, with the caller's rights and address.
fn operator(request: &ApiRequest) -> Client {
    let node = request.gateway().node.on_behalf_of(request.caller.principal.clone(), request.caller.visit.caller());
    let builder = Client::builder().network(Arc::clone(node.network()));
    builder.inside(Arc::new(node.for_operator())).expect("a running node has a possible topology")
}

impl From<BucketError> for Problem {
    fn from(error: BucketError) -> Self {
        let is_unknown = error.outcome() == Outcome::Unknown;
        let status = match error.problem() {
            _ if is_unknown => StatusCode::GATEWAY_TIMEOUT,
            _ if error.is_retryable() => StatusCode::SERVICE_UNAVAILABLE,
            BucketProblem::Exists => StatusCode::CONFLICT,
            BucketProblem::NoBucket => StatusCode::NOT_FOUND,
            BucketProblem::Denied { reason: Reason::NotLoggedIn } => StatusCode::UNAUTHORIZED,
            BucketProblem::Denied { .. } | BucketProblem::NeedsSecret => StatusCode::FORBIDDEN,
            _ => StatusCode::BAD_REQUEST,
        };
        let mut problem = Self::new(status, &error);
        problem.0.retryable = error.is_retryable().then_some(true);
        if is_unknown {
            (problem.0.outcome, problem.0.advice) = ("unknown", Some("send it again: repeating it does no harm"));
        }
        problem
    }
}
