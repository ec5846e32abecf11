//! Chooses the next command.

use rand::distr::Distribution;
use rand::distr::weighted::WeightedIndex;
use rand::rngs::SmallRng;

use super::Template;
use crate::protocol::Command;

/// Commands with their weights.
#[derive(Clone, Debug)]
pub struct Mix {
    commands: Vec<Command>,
    weights: WeightedIndex<u32>,
}

impl Mix {
    /// A mix of GET and SET in which `share` is the fraction of reads.
    pub fn reads(share: f64) -> Mix {
        let reads = (share * 10_000.0) as u32;
        let weights = vec![(Command::Get, reads), (Command::Set, 10_000 - reads)];
        Mix::weighted(weights).expect("at least one weight is positive")
    }

    /// Parses `get=90,set=10` or `get,set`.
    pub fn parse(text: &str) -> Result<Mix, String> {
        let invalid = || {
            let valid_names = Command::ALL.map(Command::name).join(", ");
            format!(
                "`{text}` is not a comma-separated list of COMMAND=WEIGHT; commands are {valid_names}"
            )
        };
        let weight = |part: &str| {
            let (name, weight) = part.split_once('=').unwrap_or((part, "1"));
            let command = Command::ALL.into_iter().find(|command| command.name() == name)?;
            Some((command, weight.parse().ok()?))
        };
        let weights = text.split(',').map(weight).collect::<Option<Vec<_>>>();
        weights.and_then(Mix::weighted).ok_or_else(invalid)
    }

    /// The mix of these templates, if there are any.
    pub(super) fn of_templates(templates: &[Template]) -> Option<Mix> {
        Mix::weighted(
            (0..=u8::MAX)
                .zip(templates)
                .map(|(index, it)| (Command::Template(index), it.weight))
                .collect(),
        )
    }

    fn weighted(mut weights: Vec<(Command, u32)>) -> Option<Mix> {
        weights.retain(|(_, weight)| *weight > 0);
        let (commands, weights): (Vec<_>, Vec<_>) = weights.into_iter().unzip();
        Some(Mix { commands, weights: WeightedIndex::new(weights).ok()? })
    }

    /// Whether the mix contains `command`.
    pub fn has(&self, command: Command) -> bool {
        self.commands.contains(&command)
    }

    #[inline]
    pub(super) fn draw(&self, rng: &mut SmallRng) -> Command {
        match self.commands[..] {
            [only] => only,
            _ => self.commands[self.weights.sample(rng)],
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::SeedableRng;

    #[test]
    fn commands_are_drawn_in_proportion_to_their_weights() {
        let mix = Mix::parse("get=7,set=2,delete=1,incr=0").unwrap();
        let mut rng = SmallRng::seed_from_u64(1);
        let drawn: Vec<Command> = (0..20_000).map(|_| mix.draw(&mut rng)).collect();
        let share = |expected| {
            drawn.iter().filter(|command| **command == expected).count() as f64 / 20_000.0
        };
        assert!((share(Command::Get) - 0.7).abs() < 0.02);
        assert!((share(Command::Delete) - 0.1).abs() < 0.02);
        assert!(!mix.has(Command::Incr) && !Mix::reads(1.0).has(Command::Set));
    }

    #[test]
    fn rejects_invalid_mixes() {
        for text in ["", "get=0", "lpush=1", "get=x", "get=-1"] {
            assert!(Mix::parse(text).unwrap_err().contains("commands are get"), "{text}");
        }
    }
}
