//! LATENCY GRAPH and LATENCY DOCTOR: latency spikes as text for people.

use velodrome_protocol::resp::{Encoded, Encoder};

/// The length of the longest bar, in characters.
const BAR_LEN_MAX: i64 = 50;
/// How much of an unknown event's name an error repeats, in characters.
const NAME_LEN_MAX: usize = 128;

const NO_SPIKES: &str = "No latency spikes are recorded. They are recorded only above a threshold, such as \
                         CONFIG SET latency-monitor-threshold 10.\n";

/// Draws a reply to LATENCY HISTORY, with one line for each spike.
pub fn graph(event: &str, history: Encoded<'_>, out: &mut Encoder<'_>) {
    let spikes: Vec<[i64; 2]> =
        history.elements().map(|spike| [0, 1].map(|at| field(spike, at).integer())).collect();
    let durations_ms = || spikes.iter().map(|[_, ms]| *ms);
    let Some((low, high)) = durations_ms().min().zip(durations_ms().max()) else {
        let name: String = event.chars().filter(|it| !it.is_control()).take(NAME_LEN_MAX).collect();
        return out.error(&format!("ERR No samples available for event '{name}'"));
    };
    let line = |[at_s, ms]: &[i64; 2]| {
        let bar = "#".repeat((ms.saturating_mul(BAR_LEN_MAX) / high.max(1)).max(1) as usize);
        format!("{at_s} {ms:>6} ms {bar}\n")
    };
    let lines: String = spikes.iter().map(line).collect();
    out.verbatim(*b"txt", format!("{event} - high {high} ms, low {low} ms\n{lines}").as_bytes());
}

/// Explains a reply to LATENCY LATEST.
pub fn doctor(latest: Encoded<'_>, out: &mut Encoder<'_>) {
    let describe = |event: Encoded<'_>| {
        let (name, [latest_ms, longest_ms]) =
            (field(event, 0), [2, 3].map(|at| field(event, at).integer()));
        let advice = match name.bulk() {
            b"command" => {
                "One command took that long: SLOWLOG GET shows which, and BIGKEYS the largest keys."
            }
            _ => {
                "One turn of a shard's event loop took that long. Without a slow command, check the host: velodrome tune check."
            }
        };
        format!(
            "{}: the latest spike took {latest_ms} ms, the longest {longest_ms} ms.\n{advice}\n",
            name.bulk().escape_ascii()
        )
    };
    let text: String = latest.elements().map(describe).collect();
    out.verbatim(*b"txt", if text.is_empty() { NO_SPIKES } else { &text }.as_bytes());
}

fn field(row: Encoded<'_>, at: usize) -> Encoded<'_> {
    row.elements().nth(at).expect("a shard of this node has written all fields")
}

#[cfg(test)]
mod tests {
    use velodrome_protocol::resp::Proto;

    use super::*;

    fn reply_of(write: impl FnOnce(&mut Encoder<'_>)) -> String {
        let mut bytes = Vec::new();
        write(&mut Encoder::new(&mut bytes, Proto::Resp2));
        String::from_utf8(bytes).unwrap()
    }

    #[test]
    fn bars_are_in_proportion_to_the_longest_spike() {
        let history = Encoded(b"*2\r\n*2\r\n:7\r\n:10\r\n*2\r\n:9\r\n:100\r\n");
        let text = reply_of(|out| graph("command", history, out));
        let expected = format!(
            "command - high 100 ms, low 10 ms\n7     10 ms #####\n9    100 ms {}\n\r\n",
            "#".repeat(50)
        );
        assert!(text.ends_with(&expected), "{text}");
        let text = reply_of(|out| graph("no\r\nne", Encoded(b"*0\r\n"), out));
        assert_eq!(text, "-ERR No samples available for event 'none'\r\n");
    }

    #[test]
    fn the_doctor_names_the_next_step() {
        let latest = Encoded(b"*1\r\n*4\r\n$7\r\ncommand\r\n:7\r\n:10\r\n:30\r\n");
        let text = reply_of(|out| doctor(latest, out));
        assert!(
            text.contains("took 10 ms, the longest 30 ms") && text.contains("SLOWLOG GET"),
            "{text}"
        );
        assert!(
            reply_of(|out| doctor(Encoded(b"*0\r\n"), out)).contains("latency-monitor-threshold")
        );
    }
}
