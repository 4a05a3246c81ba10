//! Parses the `--from` argument.

use std::str::FromStr;

use fanfare_proto::v1::{Position, Positions, StartPosition, start_position::Start};

use crate::age::parse_time;

/// `latest`, `earliest`, a time, an age such as `1h`, or a position in the form that `publish` prints.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct StartArgument(pub(crate) StartPosition);

impl FromStr for StartArgument {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let start = match text {
            "latest" => Start::Latest(()),
            "earliest" => Start::Earliest(()),
            _ => match position(text) {
                Some(position) => Start::Positions(Positions { positions: vec![position] }),
                None => Start::Time(parse_time(text).map_err(
                    |_| "expected latest, earliest, an age such as 1h, a time such as 2026-01-31T12:00:00Z, or PARTITION@OFFSET",
                )?),
            },
        };
        Ok(Self(StartPosition { start: Some(start) }))
    }
}

fn position(text: &str) -> Option<Position> {
    let (partition, offset) = text.split_once('@')?;
    Some(Position { partition: partition.parse().ok()?, offset: offset.parse().ok()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn start_parses_keywords_times_and_positions() {
        let start = |text: &str| text.parse::<StartArgument>().map(|argument| argument.0.start);
        assert_eq!(start("earliest"), Ok(Some(Start::Earliest(()))));
        let positions = vec![Position { partition: 3, offset: 77 }];
        assert_eq!(start("3@77"), Ok(Some(Start::Positions(Positions { positions }))));
        assert!(matches!(start("2026-01-31T12:00:00Z"), Ok(Some(Start::Time(_)))));
        assert!(matches!(start("1h"), Ok(Some(Start::Time(_)))));
        for wrong in ["", "77", "@", "3@", "x@1", "3@-1", "yesterday"] {
            assert!(start(wrong).unwrap_err().contains("PARTITION@OFFSET"), "{wrong}");
        }
    }
}
