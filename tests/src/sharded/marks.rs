//! Keys in the moving slots that show what a flush has removed. They have a database of their own,
//! so that no history depends on a flush.

use kvd::resp::Reply;

use super::{Load, Network, ballast, groups};

/// The database of the marks.
pub const FLUSHED_DATABASE: &str = "2";

impl Load {
    /// Sets a key that ends with `name` in each slot that the movers pick, and returns these keys.
    ///
    /// # Errors
    ///
    /// The cluster does not serve.
    pub async fn set_marks(&self, net: &impl Network, name: &str) -> Result<Vec<String>, String> {
        let tags = groups().into_iter().map(|group| self.tag(group));
        let tags = tags.chain([ballast::LARGE.to_owned()]);
        let (mut router, keys) = (self.router(net), Vec::from_iter(tags.map(|tag| tag + name)));
        for key in &keys {
            // A repeated SET could arrive after the flush.
            let set = ["SET", key, name].map(str::to_owned);
            router.once(FLUSHED_DATABASE, key, &set).await?;
        }
        Ok(keys)
    }

    /// Whether one of these keys exists.
    ///
    /// # Errors
    ///
    /// The cluster does not serve.
    pub async fn has_mark(&self, net: &impl Network, key: &str) -> Result<bool, String> {
        let mut router = self.router(net);
        Ok(router.insist(FLUSHED_DATABASE, &["GET", key]).await? != Reply::Null)
    }
}
