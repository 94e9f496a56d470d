"""A stand-in for an embedding model: one dimension for each of a few words."""

WORDS = ["cat", "dog", "fish", "bird"]
DIMENSIONS = len(WORDS) + 1


def embed(text):
    # The last number keeps a text without any of the words off the origin.
    return [float(text.count(word)) for word in WORDS] + [0.1]


def embed_all(texts):
    return [embed(text) for text in texts]
