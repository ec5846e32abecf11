/// Counters of a [`Cache`](crate::Cache) since it was created, for your metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Stats {
    /// Reads that found an entry, including negative entries.
    pub hits: u64,
    /// Hits that the near cache served.
    pub near_hits: u64,
    /// Reads that found nothing.
    pub misses: u64,
    /// Reads that failed because of a cache error or timeout.
    pub failures: u64,
    /// Loads from the source.
    pub loads: u64,
}
