//! Reads the encryption of a job's description.

use crate::v1;

impl v1::Job {
    /// Returns the parties that may decrypt a training job or an array job, or `None` if it is not encrypted.
    pub fn encryption(&self) -> Option<&v1::Trust> {
        self.array.as_ref().map_or(self.trust.as_ref(), |array| array.trust.as_ref())
    }
}
