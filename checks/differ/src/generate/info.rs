//! The commands that describe indexes and settings, and aliases.

use super::Random;
use super::schema::Index;
use crate::Command;

/// An index, and questions about it between changes of its documents and aliases.
pub(super) fn commands(random: &mut Random) -> Vec<Command> {
    let mut index = Index::new(random);
    index.odd_percent = 3;
    let mut commands = vec![index.create(random), Command::new("FT.INFO i")];
    commands.extend(index.documents(random, 4));
    commands.push(Command::new("FT.INFO i"));
    for _ in 0..16 {
        let name = random.word("i i i other a b");
        let alias = random.word("a b");
        let setting = random.word("* TIMEOUT timeout MINPREFIX DEFAULT_DIALECT MAXEXPANSIONS x");
        let command = match random.between(0, 11) {
            0 => index.change(random),
            1 => Command::new("FT.CREATE other PREFIX 1 o: SCHEMA t TEXT"),
            2 | 3 => Command::new(&format!("FT.ALIASADD {alias} {name}")),
            4 => Command::new(&format!("FT.ALIASUPDATE {alias} {name}")),
            5 => Command::new(&format!("FT.ALIASDEL {alias}")),
            6 => Command::new("FT._LIST"),
            7 => Command::new(&format!("FT.CONFIG {} {setting}", random.word("GET HELP"))),
            8 => Command::new(&format!("FT.SEARCH {name} * LIMIT 0 0")),
            9 if random.chance(40) => Command::new(&format!("FT.DROPINDEX {name}")),
            _ => Command::new(&format!("FT.INFO {name}")),
        };
        commands.push(command);
    }
    commands
}
