//! The metrics of queues.

use super::family::{Family, Kind, Labels};
use crate::queues::{ConsumerGroup, Queue};

/// Without `key_names`, queues are labelled by their rank in `queues`.
pub(super) fn families(queues: &[Queue], key_names: bool) -> [Family; 5] {
    let labelled = queues.iter().zip(1_u32..).map(|(queue, rank)| {
        let name = if key_names { ("key", queue.key.clone()) } else { ("rank", rank.to_string()) };
        (vec![name, ("db", queue.db.to_string()), ("type", queue.type_name.clone())], queue)
    });
    let labelled: Vec<(Labels, &Queue)> = labelled.collect();
    let by_queue = |name, help, value: fn(&Queue) -> u64| {
        let points = labelled.iter().map(|(labels, queue)| (labels.clone(), value(queue) as f64));
        Family::new(name, Kind::Gauge, help).with(points)
    };
    let by_group = |name, help, value: fn(&ConsumerGroup) -> u64| {
        let points = labelled.iter().flat_map(|(labels, queue)| {
            queue.groups.iter().map(move |group| {
                ([&labels[..], &[("group", group.name.clone())]].concat(), value(group) as f64)
            })
        });
        Family::new(name, Kind::Gauge, help).with(points)
    };
    [
        by_queue("velodrome_queue_length", "Elements of a list, or entries of a stream", |it| {
            it.length
        }),
        by_queue("velodrome_queue_blocked_clients", "Clients blocked on a list or stream", |it| {
            it.blocked_clients
        }),
        by_group(
            "velodrome_queue_group_lag",
            "Stream entries not yet delivered to a consumer group",
            |it| it.lag,
        ),
        by_group(
            "velodrome_queue_group_pending",
            "Entries that a consumer group has not acknowledged",
            |it| it.pending,
        ),
        by_group("velodrome_queue_group_consumers", "Consumers in a consumer group", |it| {
            it.consumer_count
        }),
    ]
}
