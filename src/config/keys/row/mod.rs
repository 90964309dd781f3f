//! A row of the key table.

pub(super) mod rule;

use rule::{Check, Kind, Rule};

/// One configuration key. [`key`] creates an optional, reloadable key; the builder methods change that.
#[derive(Clone, Copy, Debug)]
pub struct Key {
    /// The name within its section.
    pub name: &'static str,
    /// Older and alternative names.
    pub other_names: &'static [&'static str],
    /// Type and bounds.
    pub rule: Rule,
    /// Describes the values for the manual, if the rule is not enough.
    pub values: &'static str,
    /// The default, as YAML.
    pub default: Option<&'static str>,
    /// Describes a default that is not a constant.
    pub default_is: &'static str,
    /// How the key's `PATRONI_*` variable is parsed. `None`: the key has no variable.
    pub variable: Option<Form>,
    pub change: Change,
    pub layer: Layer,
    pub presence: Presence,
    pub state: State,
    /// A misspelling is an error, because it would disable a security setting. Not set if access fails without the key.
    pub protects: bool,
    /// An invalid value in or below this key is only a warning: Patroni starts with it, and security does not depend on
    /// it.
    pub lenient: bool,
    /// Python Patroni members read this key too, so an unquoted number keeps the value that YAML gives it.
    pub shared: bool,
    /// The description for the manual, in Markdown. Empty: the key is not listed.
    pub about: &'static str,
}

/// How the value of a variable is parsed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    /// Unchanged.
    Text,
    Flag,
    Integer,
    /// Comma-separated items, or YAML.
    List,
    /// Comma-separated entries, or YAML.
    Dict,
    /// A %-style format string, or a list of fields.
    LogFormat,
}

/// What a changed value needs to take effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    Reload,
    /// A restart of PostgreSQL.
    Server,
    /// A reload, and for some parameters a restart of PostgreSQL.
    ReloadOrServer,
    Agent,
    /// The next use.
    Next,
    /// A new cluster.
    New,
}

/// Which layer may set a key, in a section that exists in both.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Layer {
    /// Both; the local value wins.
    Both,
    /// Only the local configuration.
    Local,
    /// Only the dynamic configuration.
    Dynamic,
}

/// How Patroni's `--validate-config` treats a key. Adjacent rows with one of the last three form a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Presence {
    /// Not validated.
    Unchecked,
    /// Validated if present.
    Optional,
    Required,
    /// At least one key of the group is required.
    AnyOf,
    /// At most one key of the group is allowed.
    AtMostOne,
    /// Exactly one key of the group is required.
    ExactlyOne,
}

/// Whether a key has an effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    Obeyed,
    /// Accepted for compatibility; this implementation has nothing to apply it to.
    NoEffect,
}

/// An optional key that Patroni's `--validate-config` does not validate.
#[must_use]
pub const fn key(name: &'static str, rule: Rule, about: &'static str) -> Key {
    Key {
        name,
        other_names: &[],
        rule,
        values: "",
        default: None,
        default_is: "",
        variable: None,
        change: Change::Reload,
        layer: Layer::Both,
        presence: Presence::Unchecked,
        state: State::Obeyed,
        protects: false,
        lenient: false,
        shared: false,
        about,
    }
}

impl Key {
    /// The name and its aliases.
    pub fn names(&self) -> impl Iterator<Item = &'static str> + use<> {
        std::iter::once(self.name).chain(self.other_names.iter().copied())
    }

    pub(super) const fn also(self, other_names: &'static [&'static str]) -> Self {
        Self { other_names, ..self }
    }

    pub(super) const fn values(self, values: &'static str) -> Self {
        Self { values, ..self }
    }

    pub(super) const fn default(self, default: &'static str) -> Self {
        Self { default: Some(default), ..self }
    }

    pub(super) const fn default_is(self, default_is: &'static str) -> Self {
        Self { default_is, ..self }
    }

    /// Gives the key a variable, parsed according to the key's rule.
    pub(super) const fn env(self) -> Self {
        let form = match self.rule {
            Rule::Is(Kind::Boolean) => Form::Flag,
            Rule::Is(Kind::Integer) | Rule::Number { .. } => Form::Integer,
            Rule::Is(Kind::List) | Rule::Each(_) | Rule::Either(_) | Rule::Check(Check::StoreList) => Form::List,
            Rule::Is(Kind::Dictionary) | Rule::Open(_) => Form::Dict,
            Rule::Check(Check::LogFormat) => Form::LogFormat,
            _ => Form::Text,
        };
        self.env_as(form)
    }

    pub(super) const fn env_as(self, form: Form) -> Self {
        Self { variable: Some(form), ..self }
    }

    pub(super) const fn takes(self, change: Change) -> Self {
        Self { change, ..self }
    }

    pub(super) const fn local(self) -> Self {
        Self { layer: Layer::Local, ..self }
    }

    pub(super) const fn dynamic(self) -> Self {
        Self { layer: Layer::Dynamic, ..self }
    }

    pub(super) const fn checked(self) -> Self {
        Self { presence: Presence::Optional, ..self }
    }

    pub(super) const fn required(self) -> Self {
        Self { presence: Presence::Required, ..self }
    }

    pub(super) const fn any_of(self) -> Self {
        Self { presence: Presence::AnyOf, ..self }
    }

    pub(super) const fn at_most_one(self) -> Self {
        Self { presence: Presence::AtMostOne, ..self }
    }

    pub(super) const fn exactly_one(self) -> Self {
        Self { presence: Presence::ExactlyOne, ..self }
    }

    pub(super) const fn no_effect(self) -> Self {
        Self { state: State::NoEffect, ..self }
    }

    pub(super) const fn protects(self) -> Self {
        Self { protects: true, ..self }
    }

    pub(super) const fn lenient(self) -> Self {
        Self { lenient: true, ..self }
    }

    pub(super) const fn shared(self) -> Self {
        Self { shared: true, ..self }
    }
}
