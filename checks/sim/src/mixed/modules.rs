//! The families of commands whose types Redis has in modules, as the workloads and sweeps draw
//! them. The command table has the syntax, and a row here has all else that a family needs.

use flotilla_kv::command::Family;

/// Placeholders of a syntax, separated by spaces, and their values.
type Choices = &'static [(&'static str, &'static [&'static str])];

/// One family. In its requests, `@` stands for the key.
pub(crate) struct ModuleFamily {
    pub(crate) family: Family,
    /// The names of the commands that create a value, separated by spaces.
    pub(crate) creators: &'static str,
    /// The requests that make a small value.
    pub(crate) small_value: &'static [&'static str],
    /// Returns the requests that make a value of about so many bytes.
    pub(crate) large_value: fn(usize) -> Vec<String>,
    /// The usual arguments. A placeholder that is not listed is filled as in any other family.
    pub(crate) arguments: Choices,
    /// The arguments with which the cost sweep asks for much.
    pub(crate) large_arguments: Choices,
}

/// Most filters grow after a few items, and some have two pieces.
const FILTER_ARGUMENTS: Choices = &[
    ("item", &["1", "1", "2", "3", "a", "b", "c", "d"]),
    ("capacity", &["4", "4", "6", "9000"]),
    ("error_rate", &["0.1", "0.001"]),
    ("iterator", &["0", "1", "2", "2"]),
];

pub(crate) const MODULE_FAMILIES: &[ModuleFamily] = &[
    ModuleFamily {
        family: Family::Bloom,
        creators: "bf.add bf.reserve",
        small_value: &["BF.ADD @ 1"],
        // An item takes 11 bits.
        large_value: |bytes| vec![format!("BF.INSERT @ CAPACITY {} ITEMS 1", bytes * 8 / 11)],
        arguments: FILTER_ARGUMENTS,
        large_arguments: &[],
    },
    ModuleFamily {
        family: Family::Cuckoo,
        creators: "cf.add cf.reserve",
        small_value: &["CF.ADD @ 1"],
        large_value: |bytes| vec![format!("CF.INSERT @ CAPACITY {} ITEMS 1", 1 << bytes.ilog2())],
        arguments: FILTER_ARGUMENTS,
        large_arguments: &[],
    },
];

/// The row of the family with this name, if the family is a module's.
pub(crate) fn module_family(name: &str) -> Option<&'static ModuleFamily> {
    MODULE_FAMILIES.iter().find(|it| it.family.name() == name)
}

impl ModuleFamily {
    /// The usual values of a placeholder, if the family has its own.
    pub(crate) fn choices(&self, placeholder: &str) -> Option<&'static [&'static str]> {
        find(self.arguments, placeholder)
    }

    /// The values of a placeholder that ask for much, if there are any.
    pub(crate) fn large_choices(&self, placeholder: &str) -> Option<&'static [&'static str]> {
        find(self.large_arguments, placeholder)
    }
}

fn find(choices: Choices, placeholder: &str) -> Option<&'static [&'static str]> {
    let found = choices.iter().find(|(names, _)| names.split(' ').any(|it| it == placeholder));
    found.map(|(_, values)| *values)
}
