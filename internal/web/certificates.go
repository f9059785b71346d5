package web

import (
	"bytes"
	"crypto/x509"
	"encoding/pem"
	"slices"

	"example.com/kvstore/internal/settings"
)

// CertificatesInUse returns the certificates whose expiry matters to a node: its own chain, the CA in caFile that has
// signed it, and the CA in clientCAFile. During a CA rotation a file contains both CAs, and only the one that expires
// later is returned.
func CertificatesInUse(chain [][]byte, caFile, clientCAFile string) (node, authority, clientAuthority []*x509.Certificate) {
	node = parseCertificates(chain)
	signers := slices.DeleteFunc(readCertificates(caFile), func(ca *x509.Certificate) bool {
		return !slices.ContainsFunc(node, func(own *x509.Certificate) bool { return bytes.Equal(own.RawIssuer, ca.RawSubject) })
	})
	return node, lastToExpire(signers), lastToExpire(readCertificates(clientCAFile))
}

// readCertificates returns the certificates in a PEM file. It ignores read errors, which are logged when a
// connection uses the file.
func readCertificates(file string) []*x509.Certificate {
	var encoded [][]byte
	text, _ := settings.ReadPEMFile(file)
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		encoded = append(encoded, block.Bytes)
	}
	return parseCertificates(encoded)
}

func parseCertificates(encoded [][]byte) (all []*x509.Certificate) {
	for _, der := range encoded {
		if c, err := x509.ParseCertificate(der); err == nil {
			all = append(all, c)
		}
	}
	return all
}

// lastToExpire returns a slice with only the certificate that expires last, or an empty slice if there are no
// certificates.
func lastToExpire(all []*x509.Certificate) []*x509.Certificate {
	slices.SortFunc(all, func(a, b *x509.Certificate) int { return b.NotAfter.Compare(a.NotAfter) })
	return all[:min(len(all), 1)]
}
