//! HTTP requests by route.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use velodrome_metrics::buckets::Buckets;

use super::family::{Family, Kind};
use super::{STEP_EACH, seconds};

/// HTTP request counters.
#[derive(Debug, Default)]
pub struct HttpCounters(Mutex<BTreeMap<Route, RouteCounters>>);

/// A method and a path template, such as `/cache/{key}`. The router has a fixed number of them.
type Route = (&'static str, String);

#[derive(Debug, Default)]
struct RouteCounters {
    by_status: BTreeMap<u16, u64>,
    times: Buckets,
    took_us: u64,
}

/// The sums over all routes.
#[derive(Debug, Default)]
pub(super) struct HttpTotals {
    pub(super) requests: u64,
    /// Responses with a 5xx status.
    pub(super) failed: u64,
    pub(super) took_us: u64,
}

impl HttpCounters {
    /// Records one response.
    pub fn count(&self, method: &str, route: &str, status: u16, took_us: u64) {
        let known = ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"]
            .into_iter()
            .find(|it| *it == method);
        let mut routes = self.routes();
        let counters = routes.entry((known.unwrap_or("other"), route.to_owned())).or_default();
        *counters.by_status.entry(status).or_default() += 1;
        counters.times.add(took_us, 1);
        counters.took_us += took_us;
    }

    pub(super) fn totals(&self) -> HttpTotals {
        let mut totals = HttpTotals::default();
        for counters in self.routes().values() {
            totals.requests += counters.by_status.values().sum::<u64>();
            totals.failed += counters.by_status.range(500..).map(|(_, count)| count).sum::<u64>();
            totals.took_us += counters.took_us;
        }
        totals
    }

    pub(super) fn families(&self) -> [Family; 2] {
        let mut requests = Family::new(
            "velodrome_http_requests_total",
            Kind::Counter,
            "HTTP responses by route and status",
        );
        let mut times = Family::new(
            "velodrome_http_request_duration_seconds",
            Kind::Histogram,
            "Time until the response of a route begins",
        );
        for ((method, route), counters) in self.routes().iter() {
            let labels = [("method", (*method).to_owned()), ("route", route.clone())];
            let with_status =
                |status: &u16| [&labels[..], &[("status", status.to_string())]].concat();
            requests = requests.with(
                counters
                    .by_status
                    .iter()
                    .map(|(status, count)| (with_status(status), *count as f64)),
            );
            times.add_histogram(
                &labels,
                &counters.times,
                seconds(counters.took_us),
                STEP_EACH,
                1e6,
            );
        }
        [requests, times]
    }

    fn routes(&self) -> MutexGuard<'_, BTreeMap<Route, RouteCounters>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
