"""Links with nodes of release 0.1.0, which exchange neither states, watermarks nor queries.

`Mirror` chooses these classes when a session lacks the capability `EVIDENCE`. Releases from 0.2.0
on need no code of their own on a link: they ignore the fields that they do not know.
"""
