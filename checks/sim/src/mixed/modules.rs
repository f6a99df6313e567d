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

pub(crate) const MODULE_FAMILIES: &[ModuleFamily] = &[];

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
