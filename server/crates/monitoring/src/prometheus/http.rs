//! HTTP requests by route.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use velodrome_metrics::buckets::Buckets;

use super::family::{Families, Kind};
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
        let methods = ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"];
        let method = methods.into_iter().find(|it| *it == method).unwrap_or("other");
        let mut routes = self.routes();
        let counters = routes.entry((method, route.to_owned())).or_default();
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

    pub(super) fn export(&self, all: &mut Families) {
        let routes = self.routes();
        let labels = |(method, route): &Route| {
            vec![("method", (*method).to_owned()), ("route", route.clone())]
        };
        let requests =
            all.counter("velodrome_http_requests_total", "HTTP responses by route and status");
        for (route, counters) in routes.iter() {
            for (status, count) in &counters.by_status {
                let labels = [labels(route), vec![("status", status.to_string())]].concat();
                requests.series([(labels, *count as f64)]);
            }
        }
        let help = "Time until the response of a route begins";
        let times = all.add("velodrome_http_request_duration_seconds", Kind::Histogram, help);
        for (route, counters) in routes.iter() {
            times.histogram(&labels(route), &counters.times, seconds(counters.took_us), STEP_EACH);
        }
    }

    fn routes(&self) -> MutexGuard<'_, BTreeMap<Route, RouteCounters>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
