//! The connection to a cluster. The first operation of each process opens it.

use std::path::PathBuf;

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use pyo3::prelude::*;
use quorate_client::{Client, ClientBuilder, Region, Zone};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

use crate::arguments::{Parsed, Time, With};
use crate::error::Failure;
use crate::process::PerProcess;

/// One try to connect. All operations that begin meanwhile wait for it.
pub(crate) type Connecting = Shared<BoxFuture<'static, Result<Client, Failure>>>;

pub(crate) struct Connection {
    builder: ClientBuilder,
    /// Locked only under the GIL, so never during a fork.
    current: Mutex<Option<PerProcess<(Connecting, CancellationToken)>>>,
}

impl Connection {
    /// `settings` is a `dict` with the arguments of the client's constructor.
    pub(crate) fn new(settings: &Bound<'_, PyAny>) -> PyResult<Self> {
        let item = |name: &str| settings.get_item(name);
        let builder = Client::builder()
            .seeds(item("seeds")?.extract()?)
            .affinity(true)
            .hedging(item("hedging")?.extract()?)
            .with(item("region")?.extract()?, |it, region: Parsed<Region>| it.region(region.0))
            .with(item("zone")?.extract()?, |it, zone: Parsed<Zone>| it.zone(zone.0))
            .with(item("connect_timeout")?.extract()?, |it, time: Time| it.connect_timeout(time.0))
            .with::<PathBuf>(item("authority")?.extract()?, ClientBuilder::authority)
            .with::<PathBuf>(item("certificate")?.extract()?, ClientBuilder::certificate)
            .with(item("login")?.extract()?, |it, (user, password): (String, String)| it.password(user, password))
            .with(item("token")?.extract()?, |it, token: String| it.token(&token));
        Ok(Self { builder, current: Mutex::default() })
    }

    /// The client of this process. After a failure it tries again.
    pub(crate) fn client(&self) -> Connecting {
        self.current().0
    }

    /// Completes when the program closes the client that it has now.
    pub(crate) fn closed(&self) -> WaitForCancellationFutureOwned {
        self.current().1.cancelled_owned()
    }

    fn current(&self) -> (Connecting, CancellationToken) {
        let mut current = self.current.lock();
        let usable = current.as_ref().and_then(PerProcess::own).filter(|it| !matches!(it.0.peek(), Some(Err(_))));
        usable.cloned().unwrap_or_else(|| {
            let builder = self.builder.clone();
            // A task of its own goes on if the operation that began it is cancelled.
            let connect = async { tokio::spawn(builder.connect()).await };
            let connecting = connect.map(|ended| Ok(ended.ok().ok_or_else(Failure::panicked)??)).boxed().shared();
            let new = (connecting, CancellationToken::new());
            *current = Some(PerProcess::new(new.clone()));
            new
        })
    }

    /// Takes the client out, if this process has one, and ends its watches and its waits for locks.
    pub(crate) fn take(&self) -> Option<Client> {
        let (connecting, closed) = self.current.lock().take()?.own()?.clone();
        closed.cancel();
        connecting.peek()?.clone().ok()
    }
}
