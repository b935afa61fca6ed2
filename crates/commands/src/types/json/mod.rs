//! JSON documents: the JSON commands.

mod rdb;
mod spec;

pub(super) use spec::JsonSpec;

use crate::call::DataHandler;
use crate::spec::Command;

const COMMANDS: &[&Command<DataHandler>] = &[];
