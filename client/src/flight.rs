//! Request coalescing (single flight): concurrent callers for a key share one load.

use std::collections::HashMap;
use std::collections::hash_map::Entry as MapEntry;
use std::sync::{Arc, Mutex};

use tokio::sync::watch;

use crate::entry::Entry;
use crate::error::Error;
use crate::lock;

pub(crate) type Outcome = Result<Arc<Entry>, Error>;

/// The in-flight loads of this process.
#[derive(Clone, Default)]
pub(crate) struct Flights(Arc<Mutex<HashMap<String, Flight>>>);

/// An in-flight load. It continues even if all its waiters are cancelled.
#[derive(Clone)]
pub(crate) struct Flight(watch::Receiver<Option<Outcome>>);

impl Flights {
    /// Joins the load of this key, or starts `load` if there is none.
    pub(crate) fn join(
        &self,
        key: &str,
        load: impl Future<Output = Outcome> + Send + 'static,
    ) -> Flight {
        let (sender, receiver) = watch::channel(None);
        let flight = Flight(receiver);
        match lock(&self.0).entry(key.to_owned()) {
            MapEntry::Occupied(flight) => return flight.get().clone(),
            MapEntry::Vacant(vacant) => _ = vacant.insert(flight.clone()),
        }
        // The lock must be released by now: a runtime that is shutting down drops the task at once,
        // and the guard's `drop` takes the lock.
        let guard =
            FlightGuard { flights: self.clone(), key: key.to_owned(), flight: flight.clone() };
        tokio::spawn(async move {
            sender.send_replace(Some(load.await));
            drop(guard);
        });
        flight
    }

    /// Stops new callers from joining this key's load, because it may have read a stale value.
    pub(crate) fn close(&self, key: &str) {
        lock(&self.0).remove(key);
    }
}

impl Flight {
    pub(crate) async fn outcome(mut self) -> Outcome {
        match self.0.wait_for(Option::is_some).await {
            Ok(outcome) => outcome.clone().expect("`wait_for` returned on `Some`"),
            Err(_) => Err(Error::source("the loader has panicked")),
        }
    }
}

/// Removes the flight from the map when its load ends, even by panic.
struct FlightGuard {
    flights: Flights,
    key: String,
    flight: Flight,
}

impl Drop for FlightGuard {
    fn drop(&mut self) {
        let mut flights = lock(&self.flights.0);
        // After `close`, the key may belong to a newer flight.
        if flights.get(&self.key).is_some_and(|it| it.0.same_channel(&self.flight.0)) {
            flights.remove(&self.key);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn join_does_not_deadlock_on_a_stopped_runtime() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let handle = runtime.handle().clone();
        runtime.shutdown_background();
        let (sender, done) = std::sync::mpsc::channel();
        std::thread::spawn(move || {
            let _runtime = handle.enter();
            let flights = Flights::default();
            flights.join("k", std::future::pending());
            sender.send(flights.0.lock().unwrap().len())
        });
        assert_eq!(done.recv_timeout(Duration::from_secs(10)), Ok(0), "deadlock");
    }
}
