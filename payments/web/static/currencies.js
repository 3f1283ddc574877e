// Made from psp.StripeCurrencies by money_test.go. Currencies that are not listed have two decimals.
export const decimals = {"BHD":3,"BIF":0,"CLP":0,"DJF":0,"GNF":0,"JOD":3,"JPY":0,"KMF":0,"KRW":0,"KWD":3,"MGA":0,"OMR":3,"PYG":0,"RWF":0,"TND":3,"VND":0,"VUV":0,"XAF":0,"XOF":0,"XPF":0};
export const dollar = {"decimals":2,"step":1,"min":50,"max":99999999};
