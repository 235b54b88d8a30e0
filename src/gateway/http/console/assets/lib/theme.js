// Light or dark: as the system says, until the user chooses the other.

const STORED = "dfs.theme";
const { dataset } = document.documentElement;

dataset.theme = localStorage.getItem(STORED) ?? "";

export function toggleTheme() {
  const other = matchMedia("(prefers-color-scheme: dark)").matches ? "light" : "dark";
  dataset.theme = dataset.theme === other ? "" : other;
  localStorage.setItem(STORED, dataset.theme);
}
