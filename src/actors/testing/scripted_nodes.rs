//! A node table for the actor tests. A transaction changes a copy, which replaces the table on commit.

use crate::postgres::mpp::NodeTable;
use crate::postgres::{CitusControl, PgError};
use crate::reports::{NodeRow, NodeStep};
use async_trait::async_trait;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

struct ScriptedNodes {
    committed: Rc<RefCell<Vec<NodeRow>>>,
    open: RefCell<Option<Vec<NodeRow>>>,
}

/// A server that has only the committed rows of a node table in each prepared database.
#[derive(Default)]
pub struct ScriptedCitus(pub RefCell<BTreeMap<String, Rc<RefCell<Vec<NodeRow>>>>>);

#[async_trait(?Send)]
impl CitusControl for ScriptedCitus {
    async fn node_table(&self, database: &str) -> Result<Box<dyn NodeTable>, PgError> {
        let committed = self.0.borrow().get(database).cloned().ok_or(PgError::Sql("no such database".to_owned()))?;
        Ok(Box::new(ScriptedNodes { committed, open: RefCell::default() }))
    }

    async fn prepare_database(&self, database: &str) -> Result<(), PgError> {
        if database == "broken" {
            return Err(PgError::Sql("it cannot be created".to_owned()));
        }
        self.0.borrow_mut().entry(database.to_owned()).or_default();
        Ok(())
    }
}

#[async_trait(?Send)]
impl NodeTable for ScriptedNodes {
    async fn rows(&self) -> Result<Vec<NodeRow>, PgError> {
        Ok(self.open.borrow().clone().unwrap_or_else(|| self.committed.borrow().clone()))
    }

    async fn begin(&self, _: Duration) -> Result<(), PgError> {
        assert!(self.open.borrow().is_none(), "there is a transaction already");
        *self.open.borrow_mut() = Some(self.committed.borrow().clone());
        Ok(())
    }

    async fn apply(&self, step: &NodeStep, _: Duration) -> Result<(), PgError> {
        let mut open = self.open.borrow_mut();
        let mut committed = self.committed.borrow_mut();
        let rows = open.as_mut().unwrap_or(&mut committed);
        match step {
            NodeStep::Update(id, to) => {
                let taken = rows.iter().any(|row| row.address == *to && row.id != *id);
                let row = rows.iter_mut().find(|row| row.id == *id && !taken);
                row.ok_or_else(|| PgError::Sql("no such node, or its address is taken".to_owned()))?.address =
                    to.clone();
            }
            NodeStep::Add(group, to, is_primary) => {
                let id = rows.iter().map(|row| row.id).max().unwrap_or(0) + 1;
                let (address, is_primary) = (to.clone(), *is_primary);
                rows.push(NodeRow { id, group: *group, address, is_primary, is_synced: true });
            }
            NodeStep::Remove(from) => rows.retain(|row| row.address != *from),
        }
        Ok(())
    }

    async fn commit(&self) -> Result<(), PgError> {
        let done = self.open.borrow_mut().take().ok_or_else(|| PgError::Sql("no transaction".to_owned()))?;
        *self.committed.borrow_mut() = done;
        Ok(())
    }

    async fn rollback(&self) -> Result<(), PgError> {
        self.open.borrow_mut().take();
        Ok(())
    }
}
