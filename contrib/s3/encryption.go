package s3

import (
	"net/http"
	"net/url"
	"strings"

	"github.com/minio/minio-go/v7/pkg/encrypt"
)

// An encryption is the server-side encryption that an upload requests. Package encrypt has no type for aws:kms:dsse.
type encryption struct{ algorithm, keyID string }

// parseEncryption returns the encryption that a bucket's URL asks for, or nil.
func parseEncryption(query url.Values) (encrypt.ServerSide, error) {
	e := encryption{algorithm: query.Get("sse"), keyID: query.Get("sse_kms_key_id")}
	isKMS := e.algorithm == "aws:kms" || e.algorithm == "aws:kms:dsse"
	switch {
	case len(query["sse"]) > 1 || len(query["sse_kms_key_id"]) > 1:
		return nil, invalidf("the bucket has the parameter sse or sse_kms_key_id twice; remove one")
	case e == encryption{}:
		return nil, nil
	case e.algorithm != "" && e.algorithm != "AES256" && !isKMS:
		return nil, invalidf("the bucket's sse parameter is %q; use AES256, aws:kms or aws:kms:dsse", e.algorithm)
	case e.keyID != "" && !isKMS:
		return nil, invalidf("the bucket's sse_kms_key_id parameter needs sse=aws:kms or sse=aws:kms:dsse")
	case strings.ContainsFunc(e.keyID, func(r rune) bool { return r <= ' ' || r > '~' }):
		return nil, invalidf("the bucket's sse_kms_key_id parameter is %q; use the key's ID, alias or ARN, without spaces", e.keyID)
	}
	return e, nil
}

func (e encryption) Type() encrypt.Type {
	if e.algorithm == "AES256" {
		return encrypt.S3
	}
	return encrypt.KMS
}

func (e encryption) Marshal(h http.Header) {
	h.Set(encrypt.SseGenericHeader, e.algorithm)
	if e.keyID != "" {
		h.Set(encrypt.SseKmsKeyID, e.keyID)
	}
}
