# `make docs` builds the pages of docs/ into build/site: no network, and nothing in it is fetched from another host.
site_name: Sandberth
site_description: A Kubernetes operator that spreads short-lived sandboxes over nodes by real load
copyright: Apache License 2.0
docs_dir: ..
site_dir: ../../build/site
use_directory_urls: false  # the pages can be read from a folder, too
exclude_docs: |
  /site/*.py
  /site/*.yml
  /examples/harbor/
not_in_nav: |  # the section "Contributing" of docs/README.md
  /architecture.md
  /testing.md
  /repository/CONTRIBUTING.md
extra_css: [site/wide.css]
hooks: [hooks.py]  # the navigation is docs/README.md; files of the repository that pages link to come along
strict: true
validation:
  omitted_files: warn  # a page that docs/README.md does not name
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn
theme:
  name: material
  language: en
  font: false
  icon: {logo: material/sail-boat}
  features: [navigation.sections, navigation.top, navigation.footer, toc.follow, content.code.copy, search.highlight]
  palette:
  - media: "(prefers-color-scheme: light)"
    scheme: default
    primary: blue grey
    accent: teal
    toggle: {icon: material/weather-night, name: Dark}
  - media: "(prefers-color-scheme: dark)"
    scheme: slate
    primary: blue grey
    accent: teal
    toggle: {icon: material/weather-sunny, name: Light}
plugins: [search]
markdown_extensions:
- tables
- toc: {permalink: true}
- pymdownx.highlight
- pymdownx.superfences
- pymdownx.inlinehilite
