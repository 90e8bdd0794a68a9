package security

import "github.com/prometheus/client_golang/prometheus"

// collector returns the metric of the certificate's expiry.
func (r *renewer) collector() prometheus.Collector {
	return prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "pgha_tls_certificate_expiry_timestamp_seconds",
		Help: "Time at which the member's TLS certificate or one of its issuers expires.",
	}, func() float64 { return float64(r.identity.Status().NotAfter.Unix()) })
}
