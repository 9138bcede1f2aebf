//! Queries whose type is erased, so that the steps of a read are compiled once for all rare queries.

use std::any::Any;

use kvd_core::auth::Need;
use kvd_core::meter::Cost;
use kvd_core::query::{Query, QueryResult};
use kvd_core::view::{Access, View};

/// A query of any type.
pub(super) struct AnyQuery(Box<dyn Query<Answer = AnyAnswer>>);

/// The answer to an [`AnyQuery`].
pub(super) struct AnyAnswer(Box<dyn Any + Send>);

/// Boxes the answer of its query.
struct Boxing<Q>(Q);

impl AnyQuery {
    pub(super) fn new(query: impl Query) -> Self {
        Self(Box::new(Boxing(query)))
    }
}

impl AnyAnswer {
    /// The answer with its type. Panics unless `Q` is the type of the query.
    pub(super) fn of<Q: Query>(self) -> Q::Answer {
        *self.0.downcast::<Q::Answer>().expect("the query has returned this type")
    }
}

impl Query for AnyQuery {
    type Answer = AnyAnswer;

    fn needs(&self) -> Vec<Need> {
        self.0.needs()
    }

    fn limit(&self, view: &View) -> Cost {
        self.0.limit(view)
    }

    fn read(&self, view: &View, access: Access) -> QueryResult<AnyAnswer> {
        self.0.read(view, access)
    }
}

impl<Q: Query> Query for Boxing<Q> {
    type Answer = AnyAnswer;

    fn needs(&self) -> Vec<Need> {
        self.0.needs()
    }

    fn limit(&self, view: &View) -> Cost {
        self.0.limit(view)
    }

    fn read(&self, view: &View, access: Access) -> QueryResult<AnyAnswer> {
        Ok(self.0.read(view, access)?.map(|answer| AnyAnswer(Box::new(answer))))
    }
}
