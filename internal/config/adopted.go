package config

func adoptionSettings(d *Dynamic) []setting {
	return []setting{{
		key: "pgha.adopted", topic: topicFeatures,
		value: parsedBy(&d.Adopted, func(_ *dynamicReader, _ string, v any) string {
			if v == nil {
				return ""
			}
			return textOf(v)
		}, "system identifier"),
		doc: "Set by [`init --adopt`](../how-to/adopt.md); do not change it. Under `bootstrap.dcs`, it prevents `initdb`.",
	}}
}
