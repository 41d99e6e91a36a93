"""What a change means for the state that its own region has merged. Pure.

Under merge rules 2, an entity behaves as a plain JSON document (`plain_json`) for a writer whose
region has seen all earlier writes. Most changes achieve that by themselves, in every region alike:
`streams.state.crdt.rules2`. The others depend on merged state, which differs between regions while
records are under way. So only the origin's owner decides about them (`review`, `patch_review`), and
appends its decision to its log as an amendment (`amending`). `screening` spares the rest a
review. A review sees only the part of the entity that its change concerns (`scopes`, `narrowing`),
as it will be after the amendments that are still under way (`overlay`). Readers see it so too.
`overtaking` decides where the copy of a misplaced change acts, or refuses it.

The HTTP route tries a change before it stores it: `trial`. Records from before their log's switch
follow merge rules 1, and get no review: `streams.state.crdt.rules1`.

For example, US has added 30 to `/n`. A producer in EU then puts `{"n": 50}`, at offset 7:

==  ====================================================================  ======  ===========
    step                                                                  stored  readers get
==  ====================================================================  ======  ===========
1   EU's owner finds that the put meets a counter: `screening`            30      30
2   It applies the put, and sees that US's add still counts: `review`     80
3   Before any reader runs, it puts a reset of the add in the `overlay`   80      50
4   It appends that amendment at offset 9. Now offset 7 may be shipped    80      50
5   US receives a preview of the amendment, and then the put              80      50
6   Each region applies offset 9, and drops it from the overlay           50      50
==  ====================================================================  ======  ===========

Readers never wait for offset 9, and US can go on writing if EU is lost after step 5.
"""
