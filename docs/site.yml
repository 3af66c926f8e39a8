# Zensical's settings. build_site.py adds the pages and the navigation.
site_name: restate-node
docs_dir: pages
strict: true
use_directory_urls: false
theme:
  font: false # The site loads nothing from other hosts.
  features: [content.code.copy, navigation.footer, navigation.tabs, search.highlight]
  palette:
    - {media: "(prefers-color-scheme: light)", scheme: default}
    - {media: "(prefers-color-scheme: dark)", scheme: slate}
markdown_extensions:
  - tables
  - pymdownx.highlight
  - pymdownx.superfences
  - toc:
      permalink: true
      slugify: {kwds: {case: lower}} # The anchors of GitHub and of `restatectl docs`.
plugins:
  - search
  - mkdocstrings:
      handlers:
        python:
          options:
            heading_level: 3
            show_root_heading: true
            show_root_full_path: false
            show_if_no_docstring: true
            show_source: false
            line_length: 80
            separate_signature: true
            show_signature_annotations: true
            docstring_section_style: list
            members_order: source
            inherited_members: true
            filters: # Only the package itself calls these.
              - "!^_"
              - "!^(activity|asked|attach_to|begin|control|explain_stuck|of|rows|run|serdes)$"
              - "!^(encode|raw_id|start_all|thread|traffic|waited_for|watch_failures)$"
