//! The name of the running job, and the requests that wait for a job's end.
//!
//! The supervisor reports a job without the reason for which it was started, so the name for the log is kept here from
//! its start to its end. A request stays in the view until it has its response. It is noted here so that it starts no
//! second job, and leaves when it is taken for that response.

use crate::ha::{JobId, RequestId};
use serde::{Deserialize, Serialize};

#[cfg_attr(test, macro_rules_attribute::apply(open_to_tests))]
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct JobMemory {
    /// The current job and its name in the log.
    action: Option<(JobId, String)>,
    /// Requests that get their response when a job ends.
    waiting: Vec<(JobId, RequestId)>,
}

impl JobMemory {
    pub fn started(&mut self, job: JobId, action: &str) {
        self.action = Some((job, action.to_owned()));
    }

    pub fn ended(&mut self, job: JobId) {
        self.action.take_if(|(id, _)| *id == job);
    }

    /// The request gets its response when the job ends.
    pub fn wait(&mut self, job: JobId, request: RequestId) {
        self.waiting.push((job, request));
    }

    /// The requests that wait for this job or, with `None`, for any.
    pub fn take_requests(&mut self, job: Option<JobId>) -> Vec<RequestId> {
        self.waiting.extract_if(.., |(id, _)| job.is_none_or(|job| job == *id)).map(|(_, request)| request).collect()
    }

    #[must_use]
    pub fn is_waiting(&self, request: RequestId) -> bool {
        self.waiting.iter().any(|(_, id)| *id == request)
    }

    /// The job that the rules have started last, and its name.
    #[must_use]
    pub fn action(&self) -> Option<(JobId, &str)> {
        self.action.as_ref().map(|(id, name)| (*id, name.as_str()))
    }
}
