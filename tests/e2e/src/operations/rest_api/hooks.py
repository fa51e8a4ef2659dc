"""Tells schemathesis what an OpenAPI document cannot express: a blank body counts as no body."""

import codecs

import schemathesis
from schemathesis.core.failures import AcceptedNegativeData


def is_blank(body):
    if body.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        text = body[: len(body) // 2 * 2].decode("utf-16", "replace")
    else:
        try:
            text = body.decode("utf-8-sig")
        except UnicodeDecodeError:
            text = body.decode("latin-1")
    return not text.strip()


@schemathesis.hook
def filter_failure(context, failure, case, response):
    return not (isinstance(failure, AcceptedNegativeData) and isinstance(case.body, bytes) and is_blank(case.body))
