//! What the verbs say about home directories.

use dfs_core::types::DfsPath;

/// Tells an ordinary user where to write.
pub fn advice(user: &str, home: Option<&DfsPath>) -> String {
    match home {
        Some(home) => format!("your home directory is {home}"),
        None => format!(
            "you have no home directory, and can write only where a directory's mode allows it; \
             an administrator creates /home/{user} with `dfs user create {user} --home`"
        ),
    }
}
